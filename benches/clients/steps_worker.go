// The Go worker of `step_throughput.py`. A payload is the number of steps. Build it from the client's folder.
package main

import (
	"context"
	"fmt"
	"log"

	"quorate.invalid/quorate"
)

func work(ctx context.Context, job *quorate.Job[int]) (int, error) {
	sum := 0
	for step := range job.Args {
		value, err := quorate.Step(ctx, fmt.Sprint("step-", step), func(context.Context) (int, error) { return 1, nil })
		if err != nil {
			return 0, err
		}
		sum += value
	}
	return sum, nil
}

func main() {
	client, err := quorate.NewClient(quorate.Config{})
	if err != nil {
		log.Fatal(err)
	}
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 64})
	quorate.NewTask[int, int]("default", quorate.Queue("steps")).Handle(worker, work)
	if err := worker.RunUntilSignal(context.Background()); err != nil {
		log.Fatal(err)
	}
}
