package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// clients/replay interrupts generated workflows. These tests cover what only Go has.

func TestMistakesFailTheJobEvenIfItIgnoresTheirErrors(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	mistakes := map[string]func(context.Context) error{
		"used twice":       func(ctx context.Context) error { return steps.step(ctx, "first") },
		"control":          func(ctx context.Context) error { return steps.step(ctx, "a\nb") },
		"both checkpoints": func(ctx context.Context) error { return quorate.Checkpoint(ctx, 1) },
		"inside the step": func(ctx context.Context) error {
			return quorate.Exec(ctx, "outer", func(ctx context.Context) error { return steps.step(ctx, "later") })
		},
		"inside a step": func(outer context.Context) error {
			return quorate.Exec(outer, "outer", func(context.Context) error { return quorate.Restart(outer, 1) })
		},
		"can't be saved": func(ctx context.Context) error {
			_, err := quorate.Step(ctx, "nan", func(context.Context) (float64, error) { return math.NaN(), nil })
			return err
		},
		"256 KiB|262144": func(ctx context.Context) error {
			_, err := quorate.Step(ctx, "large", func(context.Context) (string, error) { return strings.Repeat("x", 300_000), nil })
			return err
		},
		"`unique`": func(ctx context.Context) error {
			_, err := quorate.Call(ctx, "child", Ship.Job(Order{}, quorate.Unique(quorate.Skip)))
			return err
		},
	}
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, job *quorate.Job[string]) (any, error) {
		_, _, _ = steps.step(ctx, "first"), mistakes[job.Args](ctx), steps.step(ctx, "later")
		return nil, nil
	})
	for mistake := range mistakes {
		_, err := must(task.Add(ctx, client, mistake)).Result(ctx)
		var ended *quorate.JobError
		isNamed := func(words string) bool { return strings.Contains(ended.Job.Error, words) }
		if !errors.As(err, &ended) || ended.Job.Attempt != 1 || !slices.ContainsFunc(strings.Split(mistake, "|"), isNamed) {
			t.Errorf("%s: %v", mistake, err)
		}
	}
	equal(t, steps.count("later"), 0)
}

func TestSwallowedSuspensionCompletesNothing(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, _ *quorate.Job[any]) (int, error) {
		message, _ := quorate.Receive[int](ctx, "go", quorate.Forever, "go")
		_ = steps.step(ctx, fmt.Sprint("got ", message.Value))
		steps.add("run")
		return message.Value, nil
	})
	added := must(task.Add(ctx, client, nil))
	eventually(t, "the handler has returned", func() bool { return steps.count("run") == 1 })
	must(0, client.Send(ctx, added.ID, "go", 7, ""))
	equal(t, must(added.Result(ctx)), 7)
	equal(t, steps.count("got 0"), 0)
}

func TestJobEndsOnlyAfterItsGoroutinesSteps(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
		begun := make(chan struct{})
		branch, cancel := context.WithCancel(ctx)
		defer cancel()
		go quorate.Exec(branch, "slow", func(ctx context.Context) error {
			close(begun)
			<-branch.Done()
			time.Sleep(100 * time.Millisecond)
			steps.add(fmt.Sprint("ended with ", ctx.Err()))
			return nil
		})
		<-begun
		return nil, nil
	})
	must(must(task.Add(ctx, client, nil)).Result(ctx))
	equal(t, steps.count("ended with <nil>"), 1)
}

func TestOtherStepsRetryDoesNotCutASnoozeShort(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	var snoozedAt time.Time
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, _ *quorate.Job[any]) (time.Duration, error) {
		retried := make(chan error)
		go func() {
			retried <- quorate.Exec(ctx, "retries", func(context.Context) error {
				if steps.add("retries"); steps.count("retries") == 1 {
					return quorate.RetryAfter(errors.New("busy"), 200*time.Millisecond)
				}
				return nil
			})
		}()
		waited, err := quorate.Step(ctx, "snoozes", func(context.Context) (time.Duration, error) {
			if snoozedAt.IsZero() {
				snoozedAt = time.Now()
				return 0, quorate.Snooze(2 * time.Second)
			}
			return time.Since(snoozedAt), nil
		})
		return waited, errors.Join(err, <-retried)
	})
	equal(t, must(must(task.Add(ctx, client, nil)).Result(ctx)) > 1900*time.Millisecond, true)
}

func TestEachAttemptOfAStepGetsTheTimeout(t *testing.T) {
	var attempts int
	result, err := quoratetest.Run(t, func(ctx context.Context, _ *quorate.Job[any]) (int, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return quorate.Step(ctx, "step", func(ctx context.Context) (int, error) {
			switch attempts++; attempts {
			case 1:
				<-ctx.Done()
			case 2:
				return 0, (*quorate.StepError)(nil) // This is an error of the step, too.
			}
			return attempts, ctx.Err()
		})
	}, nil)
	equal(t, fmt.Sprint(result, err), "3 <nil>")
}

func TestJobTimeoutIsNoStepError(t *testing.T) {
	ctx, client := setUp(t)
	var hasFailed atomic.Bool
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, job *quorate.Job[any]) (int, error) {
		return quorate.Step(ctx, "slow at first", func(ctx context.Context) (int, error) {
			if job.Attempt == 1 {
				<-ctx.Done()
			}
			if job.Attempt == 2 && !hasFailed.Swap(true) {
				return 0, errors.New("this uses the step's first attempt")
			}
			return job.Attempt, ctx.Err()
		}, quorate.StepAttempts(2))
	})
	equal(t, must(must(task.Add(ctx, client, nil, quorate.Timeout(2*time.Second))).Result(ctx)), 2)
}

func TestAttemptResumesFromTheLastCheckpoint(t *testing.T) {
	ctx, client := setUp(t)
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, job *quorate.Job[any]) (int, error) {
		at, err := quorate.LastCheckpoint[int](ctx)
		if err != nil || job.Attempt == 3 {
			return at, err
		}
		return 0, errors.Join(quorate.Checkpoint(ctx, at+1), quorate.Checkpoint(ctx, at+2), errors.New("interrupted"))
	})
	equal(t, must(must(task.Add(ctx, client, nil)).Result(ctx)), 4)
}

func TestGatherReadsManyPagesAndRefusesOtherItems(t *testing.T) {
	ctx, client := setUp(t)
	double, parent := quorate.NewTask[int, int]("double"), quorate.NewTask[bool, int]("parent")
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 64})
	double.Handle(worker, func(_ context.Context, job *quorate.Job[int]) (int, error) { return 2 * job.Args, nil })
	parent.Handle(worker, func(ctx context.Context, job *quorate.Job[bool]) (int, error) {
		jobs := []quorate.NewJob[int]{double.Job(int(job.Token))}
		if job.Args {
			jobs = nil
			for n := range 1200 {
				jobs = append(jobs, double.Job(n))
			}
		}
		results, err := quorate.Gather(ctx, "all", jobs)
		if err != nil || !slices.IsSorted(results) {
			return 0, err
		}
		return results[len(results)-1], quorate.Sleep(ctx, "replay", 200*time.Millisecond)
	})
	quoratetest.Work(t, worker)
	equal(t, must(must(parent.Add(ctx, client, true)).Result(ctx)), 2398)
	_, err := must(parent.Add(ctx, client, false)).Result(ctx)
	equal(t, strings.Contains(err.Error(), "differ from those of an earlier run"), true)
}

func TestRunNeedsNoServer(t *testing.T) {
	var steps effects
	busy := errors.New("busy")
	handle := func(ctx context.Context, job *quorate.Job[Order]) (string, error) {
		steps.add("run")
		if round, _ := quorate.LastCheckpoint[int](ctx); round == 0 {
			return "", quorate.Restart(ctx, 1)
		}
		_ = quorate.Exec(ctx, "flaky", func(context.Context) error { steps.add("flaky"); return quorate.RetryAfter(busy, time.Hour) })
		_ = quorate.Sleep(ctx, "embargo", 24*time.Hour)
		message, _ := quorate.Receive[int](ctx, "next", time.Hour, "count")
		name, err := quorate.Receive[string](ctx, "name", time.Hour, "name")
		if err != nil {
			return "", err
		}
		parcel, err := quorate.Call(ctx, "ship", Ship.Job(job.Args))
		return fmt.Sprintf("%d %s %s", message.Value, parcel, name.Value), err
	}
	child := quoratetest.Child(Ship, func(order Order) (string, error) { return order.Item, nil })
	result, err := quoratetest.Run(t, handle, Order{"pianos"}, child, quoratetest.Message("count", 2), quoratetest.Message("name", "for Ann"))
	equal(t, fmt.Sprintln(result, err, steps.count("flaky"), steps.count("run")), "2 pianos for Ann <nil> 25 6\n")

	_, err = quoratetest.Run(t, handle, Order{})
	equal(t, errors.Is(err, quorate.ErrWaitTimedOut), true)
	_, err = quoratetest.Run(t, func(context.Context, *quorate.Job[any]) (any, error) { return nil, busy }, nil)
	equal(t, err, busy)
}

func TestWorkflowLeavesADrainedWorkerAtItsNextStep(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	start := func(worker string) quorate.Task[any, int] {
		return work(t, client, quorate.WorkerConfig{Name: worker}, func(ctx context.Context, job *quorate.Job[any]) (int, error) {
			for n := 0; ; n++ {
				ranOn, err := quorate.Step(ctx, fmt.Sprint(n), func(context.Context) (string, error) {
					steps.add(worker)
					time.Sleep(50 * time.Millisecond) // The step's work. Without it, the job would soon reach its limit of steps.
					return worker, nil
				})
				if err != nil || ranOn == "second" {
					return job.Attempt, err
				}
			}
		})
	}
	added := must(start("first").Add(ctx, client, nil))
	eventually(t, "a step has run", func() bool { return steps.count("first") > 0 })
	start("second")
	must(0, client.Do(ctx, http.MethodPost, "/workers/first/drain", map[string]any{}, nil))
	equal(t, must(added.Result(ctx)), 1)
}
