package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// WorkerConfig configures a [Worker]. The zero value is valid.
type WorkerConfig struct {
	// Concurrency is the number of handlers that run at once. Default: 1.
	Concurrency int
	// Queues lists the queues to claim from, in strict order. By default, the queues of the tasks take turns.
	Queues []string
	// Name identifies the worker in `queue workers`, and must be unique. Default: the host's name and a random suffix.
	Name string
	// Lease overrides the [Lease] of the jobs that this worker claims.
	Lease time.Duration
	// DrainTimeout is how long handlers may continue after the context of Run has ended. Default: 30 seconds.
	DrainTimeout time.Duration
	// Logger receives the worker's messages, and those of [JobInfo.Logger]. Default: [slog.Default].
	Logger *slog.Logger
	// Logs also sends the messages of [JobInfo.Logger] to the cluster, for `queue logs` and the dashboard.
	Logs bool
	// Middleware wraps every run of a handler. The first one is outermost.
	Middleware []Middleware
}

// Middleware runs around a handler, for tracing or metrics. It must call next, with a context derived from ctx.
type Middleware func(ctx context.Context, job *JobInfo, next func(context.Context) error) error

// Worker claims jobs, runs their handlers and keeps their leases. Register handlers with [Task.Handle].
type Worker struct {
	client *Client
	config WorkerConfig

	mu       sync.Mutex
	handlers map[string]handler
	queues   []string
}

// A handler runs the jobs of one task.
type handler struct {
	// run decodes a job's arguments and calls the user's function.
	run     func(ctx context.Context, job *JobInfo) (any, error)
	changed []string
}

// HandleOption configures a task's handler.
type HandleOption func(*handler)

const changedMax = 100

// Changed names up to 100 steps, waits and sets of children that a deploy has added, removed or renamed. A job that
// began with the earlier code may then skip or make these calls, instead of stopping. A final * matches any ending.
func Changed(names ...string) HandleOption {
	return func(h *handler) { h.changed = append(h.changed, names...) }
}

// Job is what a handler gets.
type Job[A any] struct {
	*JobInfo
	Args A
}

// NewWorker returns a worker without handlers.
func NewWorker(client *Client, config WorkerConfig) *Worker {
	return &Worker{client: client, config: config, handlers: map[string]handler{}}
}

// Handle registers the function that runs the task's jobs. Call it before [Worker.Run]. It panics if the task
// already has a handler, or if its name or options are invalid.
//
// The function's context ends when it must stop; [context.Cause] says why. An error or a panic fails the attempt, as
// do arguments of another type. A result over 256 KiB of JSON fails the job.
func (t Task[A, R]) Handle(w *Worker, handle func(ctx context.Context, job *Job[A]) (R, error), options ...HandleOption) {
	spec := t.spec(nil)
	spec.fitTraceTags(0)
	if err := spec.validate(); err != nil {
		panic(err)
	}
	var h handler
	for _, option := range options {
		option(&h)
	}
	if len(h.changed) > changedMax || slices.ContainsFunc(h.changed, func(name string) bool { return !isCallName(name) }) {
		panic(fmt.Sprintf("quorate: Changed takes at most %d names, each of %s", changedMax, callNameRule))
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if _, exists := w.handlers[t.name]; exists {
		panic(fmt.Sprintf("quorate: the task %q already has a handler", t.name))
	}
	if !slices.Contains(w.queues, spec.Queue) {
		w.queues = append(w.queues, spec.Queue)
	}
	h.run = func(ctx context.Context, job *JobInfo) (any, error) {
		args, err := decode[A](job.Payload)
		if err != nil {
			return nil, fmt.Errorf("invalid arguments: %w", err)
		}
		return handle(ctx, &Job[A]{job, args})
	}
	w.handlers[t.name] = h
}

// Run works until ctx ends, and then shuts down gracefully: it stops claiming, and lets running handlers finish.
// Workflows move to other workers at their next step. After the drain timeout, it cancels the remaining handlers, and
// requeues their jobs without using an attempt. A job with MaxAttempts(1) fails instead, so that it never runs twice.
// Run returns once all handlers have, and leaves no goroutine behind.
//
// Run outlasts outages. It returns an error only if the configuration is invalid or the servers reject its claims, for
// example because the access token was revoked. Handlers get the values of ctx. It handles no signals.
func (w *Worker) Run(ctx context.Context) error { return w.run(ctx, context.Background()) }

// RunUntilSignal is like [Worker.Run], and also shuts down on SIGTERM or Ctrl-C. A second signal ends the drain at once,
// and a third one has its default effect.
func (w *Worker) RunUntilSignal(ctx context.Context) error {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	ctx, stop := context.WithCancel(ctx)
	interrupt, stopDrain := context.WithCancel(context.Background())
	defer stopDrain()
	go func() {
		defer signal.Stop(signals)
		for _, next := range []context.CancelFunc{stop, stopDrain} {
			select {
			case <-signals:
			case <-interrupt.Done():
			}
			next()
		}
	}()
	return w.run(ctx, interrupt)
}

func (w *Worker) run(ctx, interrupt context.Context) error {
	config := w.config
	config.Concurrency, config.DrainTimeout = cmp.Or(config.Concurrency, 1), cmp.Or(config.DrainTimeout, 30*time.Second)
	config.Name, config.Logger = cmp.Or(config.Name, defaultWorkerName()), cmp.Or(config.Logger, slog.Default())
	w.mu.Lock()
	handlers, queues := maps.Clone(w.handlers), slices.Clone(w.queues)
	w.mu.Unlock()
	switch {
	case len(handlers) == 0:
		return errors.New("quorate: the worker has no handlers: call Task.Handle before Run")
	case config.Concurrency < 0:
		return errors.New("quorate: WorkerConfig.Concurrency must be positive")
	}
	client := w.client.withOwnConnections()
	defer client.Close()
	return newPool(client, config, handlers, queues).run(ctx, interrupt)
}

func defaultWorkerName() string {
	host, _ := os.Hostname()
	host = regexp.MustCompile(`[^\w.-]`).ReplaceAllString(cmp.Or(host, "worker"), "-")
	return fmt.Sprintf("%.64s-%d-%s", host, os.Getpid(), strings.ToLower(newID()[20:]))
}
