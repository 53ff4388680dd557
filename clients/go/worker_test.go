package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

func TestHandlerErrorsDecideWhatHappensNext(t *testing.T) {
	ctx, client := setUp(t)
	var runs effects
	task := work(t, client, quorate.WorkerConfig{}, func(_ context.Context, job *quorate.Job[string]) (float64, error) {
		runs.add(job.Args)
		switch err := errors.New("on purpose"); job.Args {
		case "refuses":
			return 0, fmt.Errorf("wrapped: %w", quorate.Refuse(err))
		case "retries":
			return 0, fmt.Errorf("wrapped: %w", quorate.RetryAfter(err, 0))
		case "panics":
			panic(err)
		case "exits":
			runtime.Goexit()
		case "nil pointer":
			return 0, (*quorate.StepError)(nil)
		case "snoozes":
			if runs.count(job.Args) < 5 {
				return 0, quorate.Snooze(time.Millisecond)
			}
		}
		return 0, quorate.Refuse(errors.New("awake"))
	})
	for args, want := range map[string]struct {
		runs  int
		error string
	}{
		"refuses": {1, "wrapped: on purpose"}, "retries": {3, "on purpose"}, "panics": {3, "worker_test.go"},
		"exits": {3, "Goexit"}, "nil pointer": {3, "panic"}, "snoozes": {5, "awake"},
	} {
		options := []quorate.Option{}
		if args == "retries" {
			options = append(options, quorate.Backoff(time.Hour, time.Hour))
		}
		_, err := must(task.Add(ctx, client, args, options...)).Result(ctx)
		if !errors.As(err, new(*quorate.JobError)) || !strings.Contains(err.Error(), want.error) || runs.count(args) != want.runs {
			t.Errorf("%s: %d runs, and %v", args, runs.count(args), err)
		}
	}
	_, err := must(quorate.NewTask[int, any]("task", quorate.MaxAttempts(1)).Add(ctx, client, 7)).Result(ctx)
	equal(t, strings.Contains(err.Error(), "invalid arguments"), true)
}

func TestContextSaysWhyItEnded(t *testing.T) {
	ctx, client := setUp(t)
	begun, causes := make(chan int64), make(chan error)
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, job *quorate.Job[any]) (any, error) {
		begun <- job.Token
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return nil, ctx.Err()
	})
	added := must(task.Add(ctx, client, nil))
	<-begun
	must(0, client.Cancel(ctx, added.ID))
	equal(t, <-causes, quorate.ErrCancelled)

	added = must(task.Add(ctx, client, nil))
	must(0, client.Do(ctx, http.MethodPost, "/work/fail", map[string]any{"work_id": added.ID, "token": <-begun, "retry": false}, nil))
	equal(t, <-causes, quorate.ErrLeaseLost)

	added = must(task.Add(ctx, client, nil, quorate.Timeout(time.Second), quorate.MaxAttempts(1)))
	<-begun
	equal(t, <-causes, context.DeadlineExceeded)
	_, err := added.Result(ctx)
	equal(t, regexp.MustCompile("timeout was reached|time limit").MatchString(err.Error()), true)
}

// It isn't parallel, because it counts the goroutines of the process.
func TestRunRequeuesAfterTheDrainAndLeavesNoGoroutine(t *testing.T) {
	address, ctx := quoratetest.ServerAddr(t), context.Background()
	config := quorate.Config{Addrs: []string{strings.Replace(address, "127.0.0.1", "localhost", 1), address}, IgnoreEnv: true}
	task, producer := quorate.NewTask[int, int]("task"), must(quorate.NewClient(config))
	defer producer.Close()
	var jobs []quorate.NewJob[int]
	for n := range 50 {
		jobs = append(jobs, task.Job(n))
	}
	added := must(quorate.AddBatch(ctx, producer, jobs))
	stacks := func() map[string]string {
		buffer, found := make([]byte, 1<<20), map[string]string{}
		for stack := range strings.SplitSeq(string(buffer[:runtime.Stack(buffer, true)]), "\n\n") {
			found[strings.Fields(stack)[1]] = stack
		}
		return found
	}
	before := stacks()

	running, stop := context.WithCancel(ctx)
	worker := quorate.NewWorker(must(quorate.NewClient(config)), quorate.WorkerConfig{Concurrency: 8, Logs: true, DrainTimeout: 500 * time.Millisecond})
	var cause error
	task.Handle(worker, func(ctx context.Context, job *quorate.Job[int]) (int, error) {
		job.Logger().Info("running")
		return quorate.Step(ctx, "step", func(ctx context.Context) (int, error) {
			if job.Args == 49 {
				stop()
				<-ctx.Done()
				cause = context.Cause(ctx)
			}
			return job.Args, ctx.Err()
		})
	})
	must(0, worker.Run(running))

	// The goroutines of closed connections end by themselves, a moment later.
	var left string
	defer func() { t.Log(left) }()
	eventually(t, "no goroutine is left", func() bool {
		left = ""
		for id, stack := range stacks() {
			if before[id] == "" {
				left += stack + "\n"
			}
		}
		return left == ""
	})
	equal(t, cause, quorate.ErrShutdown)
	requeued := must(producer.Get(ctx, added[49].ID))
	equal(t, fmt.Sprint(requeued.State, requeued.Attempt), "pending0")
}

func TestShutdownNeverRunsASingleAttemptTwice(t *testing.T) {
	ctx, client := setUp(t)
	task, worker := quorate.NewTask[any, any]("task", quorate.MaxAttempts(1)), quorate.NewWorker(client, quorate.WorkerConfig{DrainTimeout: 1})
	running, stop := context.WithCancel(ctx)
	task.Handle(worker, func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
		stop()
		<-ctx.Done()
		return nil, ctx.Err()
	})
	added := must(task.Add(ctx, client, nil))
	must(0, worker.Run(running))
	equal(t, must(client.Get(ctx, added.ID)).State, "failed")
}

func TestLogsProgressAndTagsReachTheCluster(t *testing.T) {
	t.Parallel()
	type key struct{}
	ctx := context.WithValue(context.Background(), key{}, "trace-1")
	client := must(quorate.NewClient(quorate.Config{
		Addrs: []string{quoratetest.ServerAddr(t)}, IgnoreEnv: true, AccessToken: "a-long-secret",
		Tags: func(ctx context.Context) map[string]string {
			return map[string]string{"trace": ctx.Value(key{}).(string)}
		},
	}))
	tracing := func(ctx context.Context, job *quorate.JobInfo, next func(context.Context) error) error {
		return next(context.WithValue(ctx, key{}, job.Tags["trace"]+"/"+job.Tags["own"]))
	}
	config := quorate.WorkerConfig{Logs: true, Middleware: []quorate.Middleware{tracing}}
	task := work(t, client, config, func(ctx context.Context, job *quorate.Job[any]) (any, error) {
		job.Logger().Info(strings.Repeat("é", 100_000))
		job.Logger().With("token", "a-long-secret").Info("last line")
		return ctx.Value(key{}), job.SetProgress(ctx, 50)
	})
	added := must(task.Add(ctx, client, nil, quorate.Tags(map[string]string{"own": "tag"})))
	equal(t, must(added.Result(ctx)), any("trace-1/tag"))
	equal(t, string(must(client.Get(ctx, added.ID)).Progress), "50")
	eventually(t, "the log is stored", func() bool {
		var logs any
		must(0, client.Do(ctx, http.MethodGet, "/work/logs/"+added.ID, nil, &logs))
		text := fmt.Sprint(logs)
		return strings.Count(text, "é") == 100_000 && strings.Contains(text, `msg="last line" token=***`)
	})
}

func TestOptionsReachTheServer(t *testing.T) {
	ctx, client := setUp(t)
	task := quorate.NewTask[Order, any]("task", quorate.Queue("q"), quorate.Priority(0), quorate.Delay(time.Hour))
	first := must(task.Add(ctx, client, Order{"a"}, quorate.Unique(quorate.Skip), quorate.Share("acme"), quorate.Group("g"),
		quorate.Lease(time.Minute), quorate.Timeout(time.Hour), quorate.ExpiresIn(2*time.Hour), quorate.RunAt(time.Now().Add(time.Hour))))
	var job map[string]any
	must(0, client.Do(ctx, http.MethodGet, "/work/get/"+first.ID, nil, &job))
	equal(t, fmt.Sprint(job["priority"], job["lease_ms"], job["run_max_ms"], job["share"], job["group"]), "0 60000 3.6e+06acmeg")
	merged := must(task.Add(ctx, client, Order{"a"}, quorate.Unique(quorate.Skip)))
	equal(t, merged.ID == first.ID && merged.Duplicate, true)

	short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	_, err := first.Result(short)
	equal(t, errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, quorate.ErrUnreachable), true)

	_, err = task.OutboxJSON(Order{}, quorate.Timeout(5))
	equal(t, strings.Contains(err.Error(), "Timeout must be at least 100ms"), true)
	_, err = task.OutboxJSON(Order{}, quorate.RunAt(time.Now().Add(time.Hour)), quorate.ExpiresIn(time.Minute))
	equal(t, strings.Contains(err.Error(), "ExpiresIn counts from the add"), true)
	jobs := make([]quorate.NewJob[any], 1500)
	for i := range jobs {
		jobs[i] = task.Job(Order{})
	}
	jobs[1200] = task.Job(Order{}, quorate.DependsOn("unknown"))
	added, err := quorate.AddBatch(ctx, client, jobs)
	equal(t, len(added) == 1000 && strings.Contains(err.Error(), "job 1200: "), true)

	for range 2 {
		must(0, task.SetSchedule(ctx, client, "nightly", quorate.Schedule{Cron: "@daily", TimeZone: "Europe/Berlin", SkipOverlap: true}, Order{}))
	}
	must(0, client.Do(ctx, http.MethodGet, "/schedules/nightly", nil, &job))
	equal(t, strings.Contains(fmt.Sprint(job), "overlap:skip"), true)
}

func TestReadmeProgramRunsOutsideTheCheckout(t *testing.T) {
	t.Parallel()
	folder, readme := t.TempDir(), string(must(os.ReadFile("README.md")))
	program, _, _ := strings.Cut(strings.Split(readme, "```go\n")[1], "```")
	setup, _, _ := strings.Cut(strings.Split(readme, "```sh\n")[1], "```")
	must(0, os.WriteFile(filepath.Join(folder, "main.go"), []byte(program), 0o600))
	setup = strings.ReplaceAll(setup, "../quorate/clients/go", must(os.Getwd()))
	script := "go mod init mail\n" + setup + "go build\n./mail &\ntrap 'kill $!' EXIT\n./mail ann@example.org"
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir, cmd.Stderr = folder, os.Stderr
	cmd.Env = append(os.Environ(), "QUEUE_ADDR="+quoratetest.ServerAddr(t), "QUEUE_ACCESS_TOKEN=", "QUEUE_ACCESS_TOKEN_FILE=")
	equal(t, string(must(cmd.Output())), "sent to ann@example.org\n")
}

func TestSkippedHandlerCompletesNothing(t *testing.T) {
	ctx, client := setUp(t)
	skip := func(context.Context, *quorate.JobInfo, func(context.Context) error) error { return nil }
	config := quorate.WorkerConfig{Middleware: []quorate.Middleware{skip}}
	task := work(t, client, config, func(context.Context, *quorate.Job[any]) (any, error) { return nil, nil })
	if _, err := must(task.Add(ctx, client, nil)).Result(ctx); !strings.Contains(fmt.Sprint(err), "without calling the handler") {
		t.Error(err)
	}
}

func TestGoexitInAStepFailsTheJob(t *testing.T) {
	ctx, client := setUp(t)
	task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, _ *quorate.Job[any]) (any, error) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = quorate.Exec(ctx, "exit", func(context.Context) error { runtime.Goexit(); return nil })
		}()
		<-done
		return nil, nil
	})
	if _, err := must(task.Add(ctx, client, nil)).Result(ctx); !strings.Contains(fmt.Sprint(err), "step exit called runtime.Goexit") {
		t.Error(err)
	}
}

func TestMiddlewareTellsErrorsApart(t *testing.T) {
	var verdict *quorate.Verdict
	equal(t, errors.As(quorate.Snooze(time.Second), &verdict) && verdict.IsSnooze() && verdict.Delay() == time.Second, true)
	equal(t, errors.As(quorate.Refuse(nil), &verdict) && verdict.IsRefusal() && verdict.Delay() == 0, true)
	_, err := quoratetest.Run(t, func(context.Context, *quorate.Job[int]) (int, error) { panic(7) }, 0)
	var panicked *quorate.PanicError
	equal(t, errors.As(err, &panicked) && panicked.Value == 7, true)
	equal(t, (&quorate.Job[int]{}).Logger(), quoratetest.Job(1).Logger())
}

func TestResultWaitsForTheRelay(t *testing.T) {
	ctx, client := setUp(t)
	task := work(t, client, quorate.WorkerConfig{}, func(context.Context, *quorate.Job[any]) (int, error) { return 7, nil })
	time.AfterFunc(300*time.Millisecond, func() { _, _ = task.Add(ctx, client, nil, quorate.ID("late")) })
	equal(t, must(task.Added(client, "late").Result(ctx)), 7)
}

func TestHandlerOrStepPausesItsQueue(t *testing.T) {
	for _, where := range []string{"handler", "step"} {
		t.Run(where, func(t *testing.T) {
			ctx, client := setUp(t)
			pause := func(context.Context) error { return quorate.PauseQueue(time.Hour) }
			task := work(t, client, quorate.WorkerConfig{}, func(ctx context.Context, job *quorate.Job[string]) (any, error) {
				equal(t, job.Tags["quorate.cost"], "7")
				if job.Args == "step" {
					return nil, quorate.Exec(ctx, "call", pause)
				}
				return nil, pause(ctx)
			})
			must(task.Add(ctx, client, where, quorate.Cost(7)))
			eventually(t, "the queue is paused", func() bool {
				var queue struct {
					PausedUntil int64 `json:"paused_until_ms"`
				}
				must(0, client.Do(ctx, http.MethodGet, "/queues/default", nil, &queue))
				return time.Until(time.UnixMilli(queue.PausedUntil)) > 50*time.Minute
			})
		})
	}
}
