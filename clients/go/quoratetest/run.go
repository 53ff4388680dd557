package quoratetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"

	"quorate.invalid/quorate"
)

// maxAttempts is the servers' default for jobs and steps.
const maxAttempts = 25

// Option prepares the job of [Run].
type Option func(*cluster) error

// Message puts a message into the job's mailbox, for [quorate.Receive].
func Message(topic string, value any) Option {
	return func(c *cluster) error {
		c.mailbox = append(c.mailbox, message{topic, value})
		return nil
	}
}

// Child stands in for the task's handler when the job calls it as a child. It runs once, and its error is final.
func Child[A, R any](task quorate.Task[A, R], run func(args A) (R, error)) Option {
	return func(c *cluster) error {
		c.children[task.Name()] = func(payload json.RawMessage) (any, error) {
			var args A
			if err := json.Unmarshal(payload, &args); err != nil {
				return nil, err
			}
			return run(args)
		}
		return nil
	}
}

// Job returns the first attempt of a job with the id "test", for calling a handler without steps directly.
func Job[A any](args A) *quorate.Job[A] {
	payload, _ := json.Marshal(args)
	return &quorate.Job[A]{JobInfo: &quorate.JobInfo{ID: "test", Queue: "default", Attempt: 1, MaxAttempts: maxAttempts, Payload: payload}, Args: args}
}

// Run runs one attempt of a job with a real worker, but without a server, and returns the handler's result or error.
// Arguments and results pass through JSON. For a result that a worker omits, it returns [quorate.ErrResultLost].
//
// Sleeps, backoffs and timeouts take no time. The handler still runs again from the top after each wait, so a side
// effect outside a step repeats, as it would in production. A wait without a message or a timeout fails the test, and
// so does a run that skips a step of an earlier run. Run doesn't check the servers' other rules and limits, such as
// those for child jobs; [Server] does.
func Run[A, R any](
	t testing.TB, handle func(context.Context, *quorate.Job[A]) (R, error), args A, options ...Option,
) (result R, err error) {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	fake := newCluster(stop)
	if fake.payload, err = json.Marshal(args); err != nil {
		t.Fatalf("quoratetest: can't encode the arguments: %v", err)
	}
	for _, option := range options {
		if err := option(fake); err != nil {
			t.Fatalf("quoratetest: %v", err)
		}
	}
	client, err := quorate.NewClient(quorate.Config{Transport: fake, IgnoreEnv: true})
	if err != nil {
		t.Fatal(err)
	}
	var returned error
	worker := quorate.NewWorker(client, quorate.WorkerConfig{
		Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
		Middleware: []quorate.Middleware{func(ctx context.Context, _ *quorate.JobInfo, next func(context.Context) error) error {
			returned = next(ctx)
			return returned
		}},
	})
	quorate.NewTask[A, R]("test").Handle(worker, handle)
	if err := errors.Join(worker.Run(ctx), fake.mistake); err != nil {
		t.Fatalf("quoratetest: %v", err)
	}
	switch {
	case fake.failure != nil && (returned == nil || returned.Error() != *fake.failure && len(*fake.failure) < 16_000):
		return result, errors.New(*fake.failure) // The handler has ignored the error that ended its run.
	case returned != nil:
		return result, returned
	case fake.omitted != "":
		return result, fmt.Errorf("%w: the job omitted it: %s", quorate.ErrResultLost, fake.omitted)
	case fake.result != nil:
		err = json.Unmarshal(fake.result, &result)
	}
	return result, err
}
