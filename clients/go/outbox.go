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
	const insert = "INSERT INTO quorate_outbox (id, job) VALUES ($1, convert_from($2, 'UTF8')::json)"
	if _, err := tx.ExecContext(ctx, insert, job.spec.ID, []byte(text)); err != nil {
		return "", fmt.Errorf("quorate: can't insert into the outbox: %w", err)
	}
	return job.spec.ID, nil
}

// OutboxJSON returns the value of the outbox's column job, for libraries with their own transactions, such as pgx:
//
//	INSERT INTO quorate_outbox (job) VALUES ($1::text::json) RETURNING id
//
// That id is the job's, unless it has the option [ID].
// If the database isn't in UTF-8, insert convert_from($1, 'UTF8')::json instead, and pass the text as []byte.
func (t Task[A, R]) OutboxJSON(args A, options ...Option) (string, error) {
	return t.Job(args, options...).outboxJSON()
}

func (j NewJob[R]) outboxJSON() (string, error) {
	if j.err != nil {
		return "", j.err
	}
	data, err := marshal(j.spec)
	// Escapes count towards the limit, and would make the job conflict with another add of its id.
	if j.spec.ID != "" || len(asciiJSON(j.spec.Payload)) > payloadBytesMax {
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
