package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

var deployed = quorate.NewTask[any, any]("deployed", quorate.MaxAttempts(3), quorate.Backoff(time.Millisecond, time.Millisecond))

// deploy runs a worker for one version of a workflow, until stop is called or the test ends.
func deploy(t *testing.T, client *quorate.Client, flow func(context.Context) error, options ...quorate.HandleOption) (stop func()) {
	worker := quorate.NewWorker(client, quorate.WorkerConfig{})
	deployed.Handle(worker, func(ctx context.Context, _ *quorate.Job[any]) (any, error) { return nil, flow(ctx) }, options...)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- worker.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		must(0, <-done)
	})
	t.Cleanup(stop)
	return stop
}

// suspendedIn adds a job, and runs it with this version until it sleeps in nap. It then ends the worker and the sleep.
func suspendedIn(ctx context.Context, t *testing.T, client *quorate.Client, flow func(context.Context) error) quorate.Added[any] {
	stop := deploy(t, client, flow)
	added := must(deployed.Add(ctx, client, nil))
	eventually(t, "the job sleeps", func() bool { return must(client.Get(ctx, added.ID)).State == "scheduled" })
	stop()
	must(0, client.Wake(ctx, added.ID, "nap"))
	return added
}

func nap(ctx context.Context) error { return quorate.Sleep(ctx, "nap", time.Hour) }

// awaitStop returns the name of the step that the stopped job has missed.
func awaitStop(ctx context.Context, t *testing.T, client *quorate.Client, id string) string {
	t.Helper()
	var job struct {
		Saved struct{ Stopped struct{ Missed string } }
	}
	eventually(t, "the job is stopped", func() bool {
		must(0, client.Do(ctx, http.MethodGet, "/work/get/"+id, nil, &job))
		return job.Saved.Stopped.Missed != ""
	})
	return job.Saved.Stopped.Missed
}

// inParallel waits for all branches, as errgroup does.
func inParallel(branches ...func() error) error {
	errs := make([]error, len(branches))
	var group sync.WaitGroup
	for i, branch := range branches {
		group.Go(func() {
			errs[i] = branch()
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

// saga charges, and then ships or refunds. It also refunds after any error of the shipment.
func saga(steps *effects, ships bool) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := steps.step(ctx, "charge"); err != nil {
			return err
		}
		if !ships {
			_ = steps.step(ctx, "refund")
		} else if err := steps.step(ctx, "ship"); err != nil {
			_ = steps.step(ctx, "refund")
			_ = steps.step(ctx, "apologize")
		}
		return nap(ctx)
	}
}

func TestDeployStopsARefundedOrderUntilTheRollback(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	added := suspendedIn(ctx, t, client, saga(&steps, false))

	stop := deploy(t, client, saga(&steps, true))
	equal(t, awaitStop(ctx, t, client, added.ID), "refund")
	stop()

	deploy(t, client, saga(&steps, false))
	must(added.Result(ctx))
	equal(t, fmt.Sprint(steps.names), "[charge refund]")
	equal(t, must(client.Get(ctx, added.ID)).Attempt, 1)
}

func TestChangedLetsAJobSkipAndAddSteps(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	version := func(names ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			for _, name := range names {
				_ = steps.step(ctx, name)
			}
			return nap(ctx)
		}
	}
	added := suspendedIn(ctx, t, client, version("charge", "notify-1", "ship"))

	stop := deploy(t, client, version("audit", "charge", "ship"), quorate.Changed("audit"))
	equal(t, awaitStop(ctx, t, client, added.ID), "notify-1")
	stop()

	deploy(t, client, version("audit", "charge", "ship"), quorate.Changed("audit", "notify-*"))
	must(added.Result(ctx))
	equal(t, fmt.Sprint(steps.names), "[charge notify-1 ship audit]")
}

func TestRunThatSkipsAStepCanNeitherEndNorWait(t *testing.T) {
	for name, next := range map[string]func(context.Context) error{
		"end":     func(context.Context) error { return nil },
		"restart": func(ctx context.Context) error { return quorate.Restart(ctx, 1) },
		"sleep":   func(ctx context.Context) error { return quorate.Sleep(ctx, "new", time.Hour) },
		"child": func(ctx context.Context) error {
			_, err := quorate.Call(ctx, "new", Ship.Job(Order{}))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, client := setUp(t)
			var steps effects
			added := suspendedIn(ctx, t, client, saga(&steps, false))
			deploy(t, client, func(ctx context.Context) error { return errors.Join(steps.step(ctx, "charge"), next(ctx)) })
			equal(t, awaitStop(ctx, t, client, added.ID), "refund")
		})
	}
}

func TestRunThatReturnsBeforeItsFirstCallStops(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	added := suspendedIn(ctx, t, client, saga(&steps, false))
	deploy(t, client, func(context.Context) error { return nil })
	equal(t, awaitStop(ctx, t, client, added.ID), "charge")
}

// shipUntilTimeout runs a step that the job's timeout interrupts the first time.
func shipUntilTimeout(ctx context.Context, steps *effects, options ...quorate.StepOption) error {
	return quorate.Exec(ctx, "ship", func(ctx context.Context) error {
		if steps.add("ship"); steps.count("ship") == 1 {
			<-ctx.Done()
		}
		return ctx.Err()
	}, options...)
}

func TestInterruptedStepCountsAsBegun(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	var isRolledBack atomic.Bool
	deploy(t, client, func(ctx context.Context) error {
		if steps.count("ship") == 0 || isRolledBack.Load() {
			return shipUntilTimeout(ctx, &steps)
		}
		return steps.step(ctx, "refund")
	})
	added := must(deployed.Add(ctx, client, nil, quorate.Timeout(4*time.Second)))
	equal(t, awaitStop(ctx, t, client, added.ID), "ship")

	isRolledBack.Store(true)
	must(added.Result(ctx))
	equal(t, fmt.Sprint(steps.names), "[ship ship]")
}

func TestInterruptedStepWithOneAttemptFailsTheJob(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	deploy(t, client, func(ctx context.Context) error {
		if err := shipUntilTimeout(ctx, &steps, quorate.StepAttempts(1)); err != nil {
			return steps.step(ctx, "refund")
		}
		return nil
	})
	added := must(deployed.Add(ctx, client, nil, quorate.Timeout(4*time.Second)))
	_, err := added.Result(ctx)
	equal(t, strings.Contains(fmt.Sprint(err), "ship was interrupted"), true)
	equal(t, fmt.Sprint(steps.names), "[ship]")

	must(0, client.Do(ctx, http.MethodPost, "/work/retry", map[string]any{"work_id": added.ID}, nil))
	must(added.Result(ctx))
	equal(t, fmt.Sprint(steps.names), "[ship ship]")
}

func TestStepWithOneAttemptMaySnooze(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	deploy(t, client, func(ctx context.Context) error {
		return quorate.Exec(ctx, "poll", func(context.Context) error {
			if steps.add("poll"); steps.count("poll") == 1 {
				return quorate.Snooze(200 * time.Millisecond)
			}
			return nil
		}, quorate.StepAttempts(1))
	})
	must(must(deployed.Add(ctx, client, nil)).Result(ctx))
	equal(t, steps.count("poll"), 2)
}

func TestNewStepWaitsUntilASlowBranchHasCaughtUp(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	added := suspendedIn(ctx, t, client, saga(&steps, false))

	deploy(t, client, func(ctx context.Context) error {
		steps.add("run")
		return inParallel(func() error { return steps.step(ctx, "new") }, func() error {
			time.Sleep(200 * time.Millisecond) // The branch's own computation.
			steps.add("replay")
			return saga(&steps, false)(ctx)
		})
	})
	must(added.Result(ctx))
	equal(t, fmt.Sprint(steps.names), "[charge refund run replay new]")
}

func TestJobStopsOnlyAfterItsRunningStepHasSaved(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	added := suspendedIn(ctx, t, client, saga(&steps, false))

	deploy(t, client, func(ctx context.Context) error {
		return inParallel(func() error { return saga(&steps, true)(ctx) }, func() error {
			return quorate.Exec(ctx, "slow", func(ctx context.Context) error {
				time.Sleep(2 * time.Second) // This is longer than a held call waits.
				steps.add(fmt.Sprint("slow: ", ctx.Err()))
				return nil
			})
		})
	}, quorate.Changed("slow"))
	equal(t, awaitStop(ctx, t, client, added.ID), "refund")
	equal(t, isSaved(ctx, client, added.ID, "slow"), true)
	equal(t, fmt.Sprint(steps.names), "[charge refund slow: <nil>]")
}

func TestManyParallelStepsRunOnce(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	deploy(t, client, func(ctx context.Context) error {
		var branches []func() error
		for n := range 50 {
			branches = append(branches, func() error {
				return errors.Join(steps.step(ctx, fmt.Sprint("a", n)), steps.step(ctx, fmt.Sprint("b", n)))
			})
		}
		return errors.Join(inParallel(branches...), quorate.Sleep(ctx, "replay", 200*time.Millisecond))
	})
	must(must(deployed.Add(ctx, client, nil)).Result(ctx))
	equal(t, len(steps.names), 100)
}

func isSaved(ctx context.Context, client *quorate.Client, id, step string) bool {
	var saved struct{ Steps map[string]any }
	must(0, client.Do(ctx, http.MethodGet, "/work/saved/"+id, nil, &saved))
	_, exists := saved.Steps[step]
	return exists
}

func TestValueIsSavedWhileTheHandlerBlocks(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	blocked, unblock := context.WithCancel(ctx)
	defer unblock()
	deploy(t, client, func(ctx context.Context) error {
		err := steps.step(ctx, "quick")
		<-blocked.Done()
		return err
	})
	added := must(deployed.Add(ctx, client, nil))
	eventually(t, "the value is saved", func() bool { return isSaved(ctx, client, added.ID, "quick") })
}

func TestValueIsSavedBeforeTheAttemptFails(t *testing.T) {
	ctx, client := setUp(t)
	var steps effects
	deploy(t, client, func(ctx context.Context) error { return errors.Join(steps.step(ctx, "quick"), errors.New("broken")) })
	_, err := must(deployed.Add(ctx, client, nil, quorate.MaxAttempts(3))).Result(ctx)
	equal(t, strings.Contains(fmt.Sprint(err), "broken"), true)
	equal(t, steps.count("quick"), 1)
}

// A saveCounter counts the requests to /work/save.
type saveCounter struct{ atomic.Int64 }

func (c *saveCounter) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Path == "/work/save" {
		c.Add(1)
	}
	return http.DefaultTransport.RoundTrip(req)
}

func TestOnlyRepeatableStepsShareARequestWithTheNextStep(t *testing.T) {
	ctx, _ := setUp(t)
	var saves saveCounter
	client := must(quorate.NewClient(quorate.Config{Addrs: []string{quoratetest.ServerAddr(t)}, IgnoreEnv: true, Transport: &saves}))
	var steps effects
	deploy(t, client, func(ctx context.Context) (err error) {
		for n := 0; n < 40 && err == nil; n++ {
			err = steps.step(ctx, fmt.Sprint(n))
		}
		return err
	})

	must(must(deployed.Add(ctx, client, nil, quorate.MaxAttempts(1))).Result(ctx))
	equal(t, saves.Swap(0), 40)
	must(must(deployed.Add(ctx, client, nil)).Result(ctx))
	equal(t, saves.Load() < 20, true) // On a busy machine, some timers fire.
}

func TestChangedRejectsAnInvalidNameAtOnce(t *testing.T) {
	defer func() { equal(t, strings.Contains(fmt.Sprint(recover()), "Changed takes"), true) }()
	deployed.Handle(quorate.NewWorker(nil, quorate.WorkerConfig{}), nil, quorate.Changed("audit", ""))
}

// A fatalRecorder notes a fatal error instead of ending the test.
type fatalRecorder struct {
	testing.TB
	message string
}

func (r *fatalRecorder) Fatalf(format string, args ...any) { r.message = fmt.Sprintf(format, args...) }

func TestRunFailsTheTestIfAReplaySkipsAStep(t *testing.T) {
	var steps effects
	recorder := &fatalRecorder{TB: t}
	_, _ = quoratetest.Run(recorder, func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
		return nil, saga(&steps, steps.count("refund") > 0)(ctx)
	}, nil)
	equal(t, strings.Contains(recorder.message, "an earlier run called refund"), true)
	equal(t, fmt.Sprint(steps.names), "[charge refund]")
}
