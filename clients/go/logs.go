package quorate

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
	"unicode/utf8"
)

const (
	// outputBytesMax bounds an attempt's unsent log. Beyond it, the oldest text is dropped.
	outputBytesMax = 1 << 20
	pieceBytesMax  = 128 << 10
	outputInterval = 250 * time.Millisecond
)

func (a *attempt) newLogger() *slog.Logger {
	if a.output == nil {
		return a.log()
	}
	return slog.New(tee{a.log().Handler(), slog.NewTextHandler(a.output, nil)})
}

// An output sends an attempt's log in the background. Logging never blocks or fails the job.
type output struct {
	attempt *attempt

	mu     sync.Mutex
	unsent []byte
	// offset counts the bytes before unsent.
	offset   int
	isClosed bool
	// These are nil before the first write.
	closing, done chan struct{}
}

func (o *output) Write(line []byte) (int, error) {
	text := o.attempt.client.access.mask(string(line))
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.isClosed {
		return len(line), nil
	}
	if o.done == nil {
		o.closing, o.done = make(chan struct{}), make(chan struct{})
		go o.send()
	}
	o.unsent = append(o.unsent, text...)
	o.discardUntil(o.offset + len(o.unsent) - outputBytesMax)
	return len(line), nil
}

func (o *output) discardUntil(offset int) {
	for o.offset < offset || len(o.unsent) > 0 && !utf8.RuneStart(o.unsent[0]) {
		count := max(offset-o.offset, 1)
		o.unsent, o.offset = o.unsent[count:], o.offset+count
	}
}

// close waits a short time for the rest of the log.
func (o *output) close() {
	if o == nil {
		return
	}
	o.mu.Lock()
	o.isClosed = true
	o.mu.Unlock()
	if o.done != nil {
		close(o.closing)
		<-o.done
	}
}

func (o *output) send() {
	defer close(o.done)
	for isLast := false; !isLast; {
		select {
		case <-time.After(outputInterval):
		case <-o.closing:
			isLast = true
		}
		ctx, cancel := context.WithTimeout(o.attempt.pool.calling, exitTimeout)
		err := o.flush(ctx, isLast)
		cancel()
		if err != nil && (isLast || !isTransient(err)) {
			o.attempt.log().Warn("can't store the job's log", "error", err)
			return
		}
	}
}

func (o *output) flush(ctx context.Context, isLast bool) error {
	a := o.attempt
	for {
		o.mu.Lock()
		size := min(len(o.unsent), pieceBytesMax)
		for size < len(o.unsent) && !utf8.RuneStart(o.unsent[size]) {
			size--
		}
		offset, text, isAll := o.offset, string(o.unsent[:size]), size == len(o.unsent)
		o.mu.Unlock()
		if size == 0 && !isLast {
			return nil
		}
		item := fields{"work_id": a.job.ID, "token": a.job.Token, "offset": offset, "text": text, "last": isLast && isAll}
		var response struct {
			Items []struct{ Status, Reason, Error string }
		}
		if err := a.client.call(ctx, post("/work/logs", fields{"items": []fields{item}}), &response); err != nil {
			return err
		}
		if len(response.Items) == 1 && response.Items[0].Status != "stored" {
			return errors.New(response.Items[0].Reason + response.Items[0].Error)
		}
		o.mu.Lock()
		o.discardUntil(offset + size)
		o.mu.Unlock()
		if isAll {
			return nil
		}
	}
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
