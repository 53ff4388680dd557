package quorate_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// crashingWorkerVariable has a server's address, and turns the test's program into a worker.
const crashingWorkerVariable = "QUORATE_TEST_CRASHING_WORKER"

// The argument of mayCrash says whether the job kills its process.
var mayCrash = quorate.NewTask[bool, any]("may-crash",
	quorate.MaxAttempts(3), quorate.Backoff(time.Millisecond, time.Millisecond), quorate.Lease(10*time.Second))

func runCrashingWorker(address string) {
	client := must(quorate.NewClient(quorate.Config{Addrs: []string{address}, IgnoreEnv: true}))
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 8})
	mayCrash.Handle(worker, func(_ context.Context, job *quorate.Job[bool]) (any, error) {
		time.Sleep(300 * time.Millisecond)
		if job.Args {
			os.Exit(1)
		}
		time.Sleep(time.Second) // The job is still running when its neighbor crashes.
		return nil, nil
	})
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	must(0, worker.Run(ctx))
}

func TestJobThatKillsItsProcessFailsNoOtherJob(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	address := quoratetest.ServerAddr(t)
	client := must(quorate.NewClient(quorate.Config{Addrs: []string{address}, IgnoreEnv: true}))
	defer client.Close()
	jobs := []quorate.NewJob[any]{mayCrash.Job(true), mayCrash.Job(false), mayCrash.Job(false), mayCrash.Job(false)}
	added := must(quorate.AddBatch(ctx, client, jobs))

	supervised := make(chan struct{})
	go func() {
		defer close(supervised)
		for ctx.Err() == nil {
			worker := exec.CommandContext(ctx, must(os.Executable()))
			worker.Env = append(os.Environ(), crashingWorkerVariable+"="+address)
			_ = worker.Run()
		}
	}()
	t.Cleanup(func() { <-supervised })

	for _, neighbor := range added[1:] {
		if _, err := neighbor.Result(ctx); err != nil {
			t.Error(err)
		}
	}
	if _, err := added[0].Result(ctx); !strings.Contains(fmt.Sprint(err), "this job probably crashes its worker") {
		t.Error(err)
	}
}
