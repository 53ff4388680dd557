// Measures one Go program on Quorate, River or Asynq, as `throughput_comparison.sh` describes: compare SYSTEM ADDRESS.
package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hibiken/asynq"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"quorate.invalid/quorate"
)

const slots, backlogMax = 256, 4000

type mail struct{ Body string }

func (mail) Kind() string { return "mail" }

var (
	ctx, job = context.Background(), mail{strings.Repeat("x", 117)}
	// A handler only reports that it has run.
	handled = make(chan struct{}, 2*backlogMax)
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// Each system starts its worker, and returns a function that adds jobs and waits for their acknowledgement.
var systems = map[string]func(address string) func(count int){
	"quorate": func(address string) func(int) {
		client, task := must(quorate.NewClient(quorate.Config{Addrs: []string{address}})), quorate.NewTask[mail, any]("mail")
		worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: slots})
		task.Handle(worker, func(context.Context, *quorate.Job[mail]) (any, error) { handled <- struct{}{}; return nil, nil })
		go worker.Run(ctx)
		return func(count int) {
			if count == 1 {
				must(task.Add(ctx, client, job))
			} else {
				must(quorate.AddBatch(ctx, client, slices.Repeat([]quorate.NewJob[any]{task.Job(job)}, count)))
			}
		}
	},
	"river": func(address string) func(int) {
		connect := func() *riverpgxv5.Driver { return riverpgxv5.New(must(pgxpool.New(ctx, address+"?pool_max_conns=32"))) }
		must(must(rivermigrate.New(connect(), nil)).Migrate(ctx, rivermigrate.DirectionUp, nil))
		config := river.Config{FetchCooldown: river.FetchCooldownMin}
		producer := must(river.NewClient(connect(), &config))
		config.Workers, config.Queues = river.NewWorkers(), map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: slots}}
		river.AddWorker(config.Workers, river.WorkFunc(func(context.Context, *river.Job[mail]) error { handled <- struct{}{}; return nil }))
		must(0, must(river.NewClient(connect(), &config)).Start(ctx))
		return func(count int) {
			if count == 1 {
				must(producer.Insert(ctx, job, nil))
			} else {
				must(producer.InsertManyFast(ctx, slices.Repeat([]river.InsertManyParams{{Args: job}}, count)))
			}
		}
	},
	"asynq": func(address string) func(int) {
		redis := asynq.RedisClientOpt{Addr: address, PoolSize: slots}
		// One server dequeues serially, and would wait for an fsync per job.
		for range 8 {
			server := asynq.NewServer(redis, asynq.Config{Concurrency: slots / 8, TaskCheckInterval: 8 * time.Millisecond, LogLevel: asynq.ErrorLevel})
			must(0, server.Start(asynq.HandlerFunc(func(context.Context, *asynq.Task) error { handled <- struct{}{}; return nil })))
		}
		client := asynq.NewClient(redis)
		return func(count int) {
			for range count {
				must(client.Enqueue(asynq.NewTask("mail", make([]byte, 128))))
			}
		}
	},
}

// latency returns the median time from the start of an add to its handler, on an idle system.
func latency(add func(int)) time.Duration {
	times := make([]time.Duration, 100)
	for i := range times {
		time.Sleep(time.Duration(15+i%10) * time.Millisecond)
		begun := time.Now()
		go add(1)
		<-handled
		times[i] = time.Since(begun)
	}
	slices.Sort(times)
	return times[len(times)/2]
}

// rate returns the jobs handled per second. Callers pause at a backlog, so that adds don't starve the worker.
func rate(add func(int), callers, batch int) int {
	var added, done atomic.Int64
	begun, warm, tick := time.Now(), 0, time.Tick(time.Second)
	for range callers {
		go func() {
			for time.Since(begun) < 7*time.Second {
				if added.Load()-done.Load() < backlogMax {
					added.Add(int64(batch))
					add(batch)
				} else {
					time.Sleep(20 * time.Millisecond)
				}
			}
		}()
	}
	for time.Since(begun) < 7*time.Second || done.Load() < added.Load() {
		select {
		case <-handled:
			if done.Add(1); time.Since(begun) > 2*time.Second && time.Since(begun) < 7*time.Second {
				warm++
			}
		case <-tick:
		}
	}
	return warm / 5
}

func main() {
	slog.SetLogLoggerLevel(slog.LevelError)
	add := systems[os.Args[1]](os.Args[2])
	fmt.Printf("%.1f ms to the handler; jobs/s: %d single, %d in batches\n", latency(add).Seconds()*1000, rate(add, 256, 1), rate(add, 16, 100))
}
