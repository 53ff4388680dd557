package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// clients/conformance checks that a cancelled handler holds back its group.

func TestParentSeesATimeoutOnlyAfterItsChildHasStopped(t *testing.T) {
	ctx, client := setUp(t)
	var events effects
	// The child's lease outlasts the test, so only its release lets the parent continue.
	child, parent := quorate.NewTask[any, any]("child", quorate.Lease(time.Hour)), quorate.NewTask[any, any]("parent")
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 2})
	child.Handle(worker, func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
		<-ctx.Done()
		time.Sleep(1500 * time.Millisecond) // The handler's cleanup.
		events.add("stopped")
		return nil, ctx.Err()
	})
	parent.Handle(worker, func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
		_, err := quorate.Call(ctx, "child", child.Job(nil), quorate.ChildTimeout(3*time.Second))
		if errors.Is(err, quorate.ErrWaitTimedOut) {
			return nil, events.step(ctx, "undo")
		}
		return nil, err
	})
	quoratetest.Work(t, worker)

	added := must(parent.Add(ctx, client, nil))
	must(added.Result(ctx))
	equal(t, fmt.Sprint(events.names), "[stopped undo]")
	equal(t, must(client.Get(ctx, added.ID)).Attempt, 1)
}
