package quorate_test

import (
	"context"
	"io"
	"log"
	"log/slog"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// examples stands in for a test, which examples don't have.
var examples = &process{}

type process struct {
	testing.TB
	cleanups []func()
}

func (p *process) Helper()                           {}
func (p *process) Cleanup(cleanup func())            { p.cleanups = append(p.cleanups, cleanup) }
func (p *process) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }

func (p *process) TempDir() string {
	folder := must(os.MkdirTemp("", "quorate"))
	p.Cleanup(func() { os.RemoveAll(folder) })
	return folder
}

func exampleClient() *quorate.Client { return quoratetest.Server(examples) }

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.NewTextHandler(io.Discard, nil)))
	if address := os.Getenv(crashingWorkerVariable); address != "" {
		runCrashingWorker(address)
		return
	}
	m.Run()
	for _, cleanup := range slices.Backward(examples.cleanups) {
		cleanup()
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// setUp starts a server for a parallel test. The context is the test's deadline.
func setUp(t *testing.T) (context.Context, *quorate.Client) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx, quoratetest.Server(t)
}

// work runs a worker with one task until the test ends.
func work[A, R any](
	t *testing.T, client *quorate.Client, config quorate.WorkerConfig, handle func(context.Context, *quorate.Job[A]) (R, error),
) quorate.Task[A, R] {
	task := quorate.NewTask[A, R]("task", quorate.MaxAttempts(3), quorate.Backoff(time.Millisecond, time.Millisecond))
	worker := quorate.NewWorker(client, config)
	task.Handle(worker, handle)
	quoratetest.Work(t, worker)
	return task
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// effects records the executions of steps.
type effects struct {
	mu    sync.Mutex
	names []string
}

func (e *effects) add(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.names = append(e.names, name)
}

func (e *effects) count(name string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(e.names), func(other string) bool { return other != name }))
}

func (e *effects) step(ctx context.Context, name string) error {
	return quorate.Exec(ctx, name, func(context.Context) error {
		e.add(name)
		return nil
	})
}
