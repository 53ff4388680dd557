// The tasks of the conformance suite, with the Go client. Build it from the client's folder.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"time"

	"quorate.invalid/quorate"
)

// args has the arguments of all tasks.
type args struct {
	Value         any
	Seconds       float64
	Cleanup       float64
	Message       string
	Bytes         int
	Fails, Undoes bool
}

func work(ctx context.Context, job *quorate.Job[args]) (any, error) {
	fmt.Println("start", job.ID)
	defer fmt.Println("stop", job.ID)
	switch job.Type {
	case "echo":
		return job.Args.Value, nil
	case "fail":
		return nil, errors.New(job.Args.Message)
	case "big":
		return strings.Repeat("x", job.Args.Bytes), nil
	case "steps":
		return steps(ctx, job)
	}
	select {
	case <-time.After(time.Duration(job.Args.Seconds * float64(time.Second))):
	case <-ctx.Done():
		time.Sleep(time.Duration(job.Args.Cleanup * float64(time.Second)))
	}
	return nil, context.Cause(ctx)
}

func steps(ctx context.Context, job *quorate.Job[args]) (any, error) {
	step := func(name string, options ...quorate.StepOption) error {
		return quorate.Exec(ctx, name, func(context.Context) error {
			fmt.Println("step", job.ID, name)
			if name == "second" && job.Args.Fails {
				return errors.New("on purpose")
			}
			return nil
		}, options...)
	}
	if err := step("first"); err != nil {
		return nil, err
	}
	err := step("second", quorate.StepAttempts(1))
	if err != nil && job.Args.Undoes {
		err = step("undo")
	}
	if err != nil {
		return nil, err
	}
	message, err := quorate.Receive[any](ctx, "go", quorate.Forever, "go")
	if err != nil {
		return nil, err
	}
	return message.Value, step("last")
}

func main() {
	client, err := quorate.NewClient(quorate.Config{})
	if err != nil {
		log.Fatal(err)
	}
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 2})
	for _, name := range []string{"echo", "sleep", "fail", "big", "steps"} {
		quorate.NewTask[args, any](name, quorate.Queue("first")).Handle(worker, work)
	}
	quorate.NewTask[args, any]("other", quorate.Queue("second")).Handle(worker, work)
	if err := worker.RunUntilSignal(context.Background()); err != nil {
		log.Fatal(err)
	}
}
