package quorate

import (
	"container/list"
	"context"
	"errors"
	"log/slog"
	"time"
	"unicode/utf8"
)

// outputBytesMax bounds an attempt's unsent log. Beyond it, the oldest text is dropped.
const outputBytesMax = 4 << 20

func (a *attempt) newLogger() *slog.Logger {
	if a.output == nil {
		return a.log()
	}
	return slog.New(tee{a.log().Handler(), slog.NewTextHandler(a.output, nil)})
}

// An output is the part of an attempt's log that no server has stored yet. Writing never blocks or fails the job.
type output struct {
	sender *logSender
	// The output may outlive its attempt by minutes, so it doesn't refer to the attempt and its payload.
	jobID, jobType string
	attemptNumber  int
	token          int64

	// The sender's mutex guards the remaining fields.
	unsent []byte
	// offset counts the bytes before unsent.
	offset int
	// isClosed means that further text is ignored, because the attempt has ended or the servers reject its log.
	isClosed bool
	// endedAt is zero while the attempt runs, and droppedSince unless the servers have dropped the latest pieces.
	endedAt, droppedSince time.Time
	// dueAt is the earliest time of the next piece, and backoff the last pause after a piece that wasn't stored.
	dueAt   time.Time
	backoff time.Duration
	// These are the output's elements in the sender's lists, or nil.
	inPending, inEnded *list.Element
	// keptBytes is the output's part of the sender's endedBytes.
	keptBytes int
}

func (o *output) Write(line []byte) (int, error) {
	text := o.sender.client.access.mask(string(line))

	o.sender.mu.Lock()
	defer o.sender.mu.Unlock()
	if o.isClosed {
		return len(line), nil
	}

	o.unsent = append(o.unsent, text...)
	o.discardUntil(o.offset + len(o.unsent) - outputBytesMax)
	if o.inPending == nil {
		o.sender.schedule(o, outputInterval)
	}
	return len(line), nil
}

func (o *output) discardUntil(offset int) {
	for o.offset < offset || len(o.unsent) > 0 && !utf8.RuneStart(o.unsent[0]) {
		count := max(offset-o.offset, 1)
		o.unsent, o.offset = o.unsent[count:], o.offset+count
	}
}

// pieceBytes returns the greatest size of the next piece.
func (o *output) pieceBytes() int {
	if o.isClosed {
		return min(len(o.unsent), pieceBytesMax)
	}
	return min(len(o.unsent), runningPieceBytesMax)
}

// nextPiece returns the oldest unsent text.
func (o *output) nextPiece() logPiece {
	size := o.pieceBytes()
	for size < len(o.unsent) && !utf8.RuneStart(o.unsent[size]) {
		size--
	}

	isLast := o.isClosed && size == len(o.unsent)
	return logPiece{JobID: o.jobID, Token: o.token, Offset: o.offset, Text: string(o.unsent[:size]), IsLast: isLast, output: o}
}

// A tee passes records to two handlers.
type tee [2]slog.Handler

func (t tee) Enabled(ctx context.Context, level slog.Level) bool {
	return t[0].Enabled(ctx, level) || t[1].Enabled(ctx, level)
}

func (t tee) Handle(ctx context.Context, record slog.Record) (err error) {
	for _, handler := range t {
		if handler.Enabled(ctx, record.Level) {
			err = errors.Join(err, handler.Handle(ctx, record.Clone()))
		}
	}
	return err
}

func (t tee) WithAttrs(attrs []slog.Attr) slog.Handler {
	return tee{t[0].WithAttrs(attrs), t[1].WithAttrs(attrs)}
}

func (t tee) WithGroup(name string) slog.Handler {
	return tee{t[0].WithGroup(name), t[1].WithGroup(name)}
}
