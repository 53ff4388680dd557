// Runs the child jobs of an order.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

type line struct {
	Order int    `json:"order"`
	Item  string `json:"item"`
}

var label = quorate.NewTask[line, string]("label", quorate.Queue("labels"))

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := quorate.NewClient(quorate.Config{})
	if err != nil {
		log.Fatal(err)
	}
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 16})
	label.Handle(worker, func(_ context.Context, job *quorate.Job[line]) (string, error) {
		time.Sleep(100 * time.Millisecond) // The printer is slow.
		return fmt.Sprintf("%d/%s", job.Args.Order, job.Args.Item), nil
	})
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
