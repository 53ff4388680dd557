// Runs the task `count`, which the Python workflow calls.
package main

import (
	"context"
	"log"
	"strings"

	"quorate.invalid/quorate"
)

type page struct {
	Text string `json:"text"`
}

var count = quorate.NewTask[page, int]("count", quorate.Queue("go"))

func main() {
	client, err := quorate.NewClient(quorate.Config{})
	if err != nil {
		log.Fatal(err)
	}
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 4})
	count.Handle(worker, func(_ context.Context, job *quorate.Job[page]) (int, error) {
		return len(strings.Fields(job.Args.Text)), nil
	})
	log.Fatal(worker.Run(context.Background()))
}
