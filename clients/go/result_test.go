package quorate_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math"
	"strings"
	"testing"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

type unencodable struct{ panics bool }

func (u unencodable) MarshalJSON() ([]byte, error) {
	if u.panics {
		panic("private")
	}
	return nil, errors.New("private")
}

// omittedResults has results by a part of the reason for their omission.
var omittedResults = map[string]any{
	"300002 bytes":        strings.Repeat("x", 300_000),
	"NaN":                 math.NaN(),
	"valid UTF-8":         []string{"a\xffb"},
	"a chan int":          map[string]any{"done": make(chan int)},
	"MarshalText failed":  unencodable{},
	"panicked":            unencodable{panics: true},
	"the server rejected": json.RawMessage(strings.Repeat("[", 200) + strings.Repeat("]", 200)),
}

func expectOmitted(t *testing.T, err error, reason string) {
	t.Helper()
	if !errors.Is(err, quorate.ErrResultLost) || !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), "private") {
		t.Errorf("got %v, want an omission with %q", err, reason)
	}
}

// Write records a log line's message.
func (e *effects) Write(line []byte) (int, error) {
	var record struct{ Level, Msg string }
	err := json.Unmarshal(line, &record)
	e.add(record.Level + " " + record.Msg)
	return len(line), err
}

func TestJobCompletesWithoutAResultThatCannotBeStored(t *testing.T) {
	ctx, client := setUp(t)
	var runs, logged effects
	config := quorate.WorkerConfig{Logger: slog.New(slog.NewJSONHandler(&logged, nil))}
	task := work(t, client, config, func(_ context.Context, job *quorate.Job[string]) (any, error) {
		runs.add(job.Args)
		return omittedResults[job.Args], nil
	})

	for reason := range omittedResults {
		added := must(task.Add(ctx, client, reason))
		_, err := added.Result(ctx)
		expectOmitted(t, err, reason)

		status := must(client.Get(ctx, added.ID))
		equal(t, status.State, "completed")
		equal(t, strings.Contains(status.ResultOmitted, reason), true)
		equal(t, runs.count(reason), 1)
	}
	eventually(t, "each job has one warning", func() bool {
		return logged.count("WARN the job has completed, but its result is omitted") == len(omittedResults)
	})
	equal(t, logged.count("WARN the servers rejected the outcome"), 0)
}

func TestJobThatReadsAnOmittedResultFailsAtOnce(t *testing.T) {
	ctx, client := setUp(t)
	self := quorate.NewTask[string, any]("task")
	task := work(t, client, quorate.WorkerConfig{Concurrency: 2}, func(ctx context.Context, job *quorate.Job[string]) (any, error) {
		switch job.Args {
		case "calls":
			return quorate.Call(ctx, "child", self.Job("large"))
		case "waits":
			return must(self.Add(ctx, client, "large")).Result(ctx)
		case "counts":
			children, err := quorate.GatherOutcomes(ctx, "children", []quorate.NewJob[any]{self.Job("large")})
			if err != nil {
				return nil, err
			}
			return children.Completed, nil
		}
		return omittedResults["300002 bytes"], nil
	})

	for _, reader := range []string{"calls", "waits"} {
		_, err := must(task.Add(ctx, client, reader)).Result(ctx)
		var failed *quorate.JobError
		if !errors.As(err, &failed) || failed.Job.Attempt != 1 || !strings.Contains(failed.Job.Error, "300002 bytes") {
			t.Errorf("%s: %v", reader, err)
		}
	}
	equal(t, must(must(task.Add(ctx, client, "counts")).Result(ctx)), any(1.0))
}

func TestRunWithoutAServerOmitsResults(t *testing.T) {
	child := quorate.NewTask[string, any]("child")
	for _, reason := range []string{"300002 bytes", "NaN"} {
		_, err := quoratetest.Run(t, func(context.Context, *quorate.Job[any]) (any, error) { return omittedResults[reason], nil }, nil)
		expectOmitted(t, err, reason)

		call := func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
			return quorate.Call(ctx, "child", child.Job(reason))
		}
		_, err = quoratetest.Run(t, call, nil, quoratetest.Child(child, func(key string) (any, error) { return omittedResults[key], nil }))
		expectOmitted(t, err, reason)
	}
}
