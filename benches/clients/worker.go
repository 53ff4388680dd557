// A program with the Go client: ROLE …, with the roles, arguments and lines of `worker.py`. The role `load` measures as
// `client_throughput.py` does for the other clients. Build it from the client's folder.
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func work(ctx context.Context, job *quorate.Job[float64]) (string, error) {
	fmt.Println("begun", job.ID, job.Attempt)
	if job.Attempt == 1 {
		select {
		case <-time.After(time.Duration(job.Args * float64(time.Second))):
		case <-ctx.Done():
			fmt.Println("told", job.ID, context.Cause(ctx))
			return "", ctx.Err()
		}
	}
	fmt.Println("ended", job.ID)
	return "done", nil
}

// together calls a function from several goroutines until the context ends, and returns the number of calls.
func together(ctx context.Context, callers int, call func()) int64 {
	var calls atomic.Int64
	var group sync.WaitGroup
	for range callers {
		group.Go(func() {
			for ; ctx.Err() == nil; calls.Add(1) {
				call()
			}
		})
	}
	group.Wait()
	return calls.Load()
}

func load(ctx context.Context, client *quorate.Client) {
	const jobs = 30_000
	task, payload := quorate.NewTask[string, any]("default", quorate.Queue("work")), strings.Repeat("x", 128)
	measure := func(what string, count func() int64) {
		begun := time.Now()
		fmt.Printf("[%q, %f]\n", what, float64(count())/time.Since(begun).Seconds())
	}
	addFor := func(limit time.Duration, callers int) int64 {
		until, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return together(until, callers, func() { must(task.Add(ctx, client, payload, quorate.Queue("adds"))) })
	}
	addAll := func(count int64) int64 {
		batch := make([]quorate.NewJob[any], count)
		for i := range batch {
			batch[i] = task.Job(payload)
		}
		return int64(len(must(quorate.AddBatch(ctx, client, batch))))
	}
	addFor(3*time.Second, 1)
	measure("add, 1 goroutine", func() int64 { return addFor(time.Second, 1) })
	measure("add, 64 goroutines", func() int64 { return addFor(time.Second, 64) })
	measure("add, all in one call", func() int64 { return addAll(jobs) })
	for _, what := range []string{"1 place", "64 places"} {
		running, stop := context.WithCancel(ctx)
		var count atomic.Int64
		begun := sync.OnceValue(time.Now)
		end := sync.OnceFunc(func() {
			fmt.Printf("[%q, %f]\n", "work, "+what, float64(count.Load())/time.Since(begun()).Seconds())
			stop()
		})
		worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: must(strconv.Atoi(strings.Fields(what)[0]))})
		task.Handle(worker, func(context.Context, *quorate.Job[string]) (any, error) {
			if count.Add(1) == jobs || time.Since(begun()) > time.Second {
				end()
			}
			return nil, nil
		})
		must(0, worker.Run(running))
		addAll(count.Load())
	}
}

func main() {
	slog.SetLogLoggerLevel(slog.LevelWarn)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	client, args := must(quorate.NewClient(quorate.Config{})), os.Args[1:]
	if args[0] == "load" {
		load(ctx, client)
		return
	}
	task, number := quorate.NewTask[float64, string]("default", quorate.Queue(args[1])), must(strconv.ParseFloat(args[2], 64))
	if args[0] == "add" {
		together(ctx, 8, func() {
			time.Sleep(100 * time.Millisecond)
			if added, err := task.Add(context.Background(), client, number); err != nil {
				fmt.Println("failed", err)
			} else {
				fmt.Println("added", added.ID)
			}
		})
		return
	}
	config := quorate.WorkerConfig{Concurrency: int(number)}
	if len(args) > 3 {
		config.Lease = must(time.ParseDuration(args[3] + "s"))
	}
	worker := quorate.NewWorker(client, config)
	task.Handle(worker, work)
	must(0, worker.Run(ctx))
}
