package quorate

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"unicode/utf16"
	"unicode/utf8"
)

// AddTx inserts a job into the PostgreSQL table quorate_outbox, and returns the job's id. If the transaction commits,
// `queue outbox relay` enqueues the job. If it rolls back, the job never exists. The cluster doesn't know the id
// before the relay has added the job. For tracing, pass the option [Client.ContextTags].
func (t Task[A, R]) AddTx(ctx context.Context, tx *sql.Tx, args A, options ...Option) (string, error) {
	job := t.Job(args, options...)
	job.spec.ID = cmp.Or(job.spec.ID, newID())
	text, err := job.outboxJSON()
	if err != nil {
		return "", err
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO quorate_outbox (id, job) VALUES ($1, $2::text::json)", job.spec.ID, text); err != nil {
		return "", fmt.Errorf("quorate: can't insert into the outbox: %w", err)
	}
	return job.spec.ID, nil
}

// OutboxJSON returns the value of the outbox's column job, for libraries with their own transactions, such as pgx:
//
//	INSERT INTO quorate_outbox (job) VALUES ($1::text::json) RETURNING id
func (t Task[A, R]) OutboxJSON(args A, options ...Option) (string, error) {
	return t.Job(args, options...).outboxJSON()
}

func (j NewJob[R]) outboxJSON() (string, error) {
	if j.err != nil {
		return "", j.err
	}
	data, err := marshal(j.spec)
	// Escapes count towards the limit, and must not get a valid job rejected.
	if len(asciiJSON(j.spec.Payload)) > payloadBytesMax {
		return string(data), err
	}
	return asciiJSON(data), err
}

// asciiJSON escapes all other characters. pgx doesn't tell PostgreSQL that it sends UTF-8, so a database with another
// encoding would misread them.
func asciiJSON(data []byte) string {
	escaped := make([]byte, 0, len(data))
	for _, unit := range utf16.Encode(bytes.Runes(data)) {
		if unit < utf8.RuneSelf {
			escaped = append(escaped, byte(unit))
		} else {
			escaped = fmt.Appendf(escaped, `\u%04x`, unit)
		}
	}
	return string(escaped)
}
