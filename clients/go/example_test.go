package quorate_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os/signal"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

type Order struct {
	Item string `json:"item"`
}

var (
	Ship     = quorate.NewTask[Order, string]("ship", quorate.Queue("orders"))
	Purchase = quorate.NewTask[Order, string]("purchase", quorate.Queue("orders"))
)

func ship(_ context.Context, job *quorate.Job[Order]) (string, error) {
	if job.Args.Item == "elephant" {
		return "", quorate.Refuse(errors.New("too heavy"))
	}
	return "parcel with " + job.Args.Item, nil
}

// Enqueue a job, run a worker, and wait for the result.
func Example() {
	client := exampleClient() // In a program: quorate.NewClient(quorate.Config{})
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)

	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 10})
	Ship.Handle(worker, ship)
	stopped := make(chan error)
	go func() { stopped <- worker.Run(ctx) }()

	added, err := Ship.Add(ctx, client, Order{"piano"}, quorate.Delay(10*time.Millisecond))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(added.Result(ctx))

	stop()
	fmt.Println(<-stopped)
	// Output:
	// parcel with piano <nil>
	// <nil>
}

// A saga charges once, and refunds if its child job fails. The handler runs twice, because it is suspended for the child.
func ExampleStep() {
	client := exampleClient()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	worker := quorate.NewWorker(client, quorate.WorkerConfig{})
	Ship.Handle(worker, ship)
	Purchase.Handle(worker, func(ctx context.Context, job *quorate.Job[Order]) (string, error) {
		payment, err := quorate.Step(ctx, "charge", func(ctx context.Context) (int, error) {
			fmt.Println("charging with the key", quorate.StepKey(ctx))
			return 17, nil
		})
		if err != nil {
			return "", err
		}
		parcel, err := quorate.Call(ctx, "ship", Ship.Job(job.Args))
		if failed := (*quorate.StepError)(nil); errors.As(err, &failed) {
			return "refunded", quorate.Exec(ctx, "refund", func(context.Context) error {
				fmt.Printf("refunding payment %d: %s\n", payment, failed.Message)
				return nil
			})
		}
		return parcel, err
	})
	go worker.Run(ctx)

	added, err := Purchase.Add(ctx, client, Order{"elephant"}, quorate.ID("order-7"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(added.Result(ctx))
	// Output:
	// charging with the key order-7/0/charge
	// refunding payment 17: too heavy
	// refunded <nil>
}

// The job exists if and only if the order does.
func ExampleTask_AddTx() {
	placeOrder := func(ctx context.Context, db *sql.DB, order Order) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, "INSERT INTO orders (item) VALUES ($1)", order.Item); err != nil {
			return err
		}
		if _, err := Ship.AddTx(ctx, tx, order); err != nil {
			return err
		}
		return tx.Commit()
	}
	_ = placeOrder
}

func ExampleTask_OutboxJSON() {
	fmt.Println(Ship.OutboxJSON(Order{"R&D report"}, quorate.Delay(5*time.Second)))
	// Output: {"queue":"orders","work_type":"ship","payload":{"item":"R&D report"},"delay_ms":5000} <nil>
}
