// Runs programs with the Go client: `worker QUEUE SLOTS`. Build it from the client's folder.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

type node struct {
	Op, Name        string
	Children        []node
	Attempts, Size  int
	Ms              *int
	Runs            [2]int
	Topics          []string
	Close, Rethrows bool
	AllowsFailures  bool `json:"allows_failures"`
}

var child = quorate.NewTask[string, string]("default", quorate.Queue(os.Getenv("CHILD_QUEUE")))

type run struct {
	*quorate.JobInfo
	restarts int
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (r run) log(words ...any) {
	file := must(os.OpenFile(r.ID, os.O_APPEND|os.O_WRONLY, 0))
	defer file.Close()
	must(fmt.Fprintln(file, append([]any{r.Token}, words...)...))
}

func (r run) isFirst(event string) bool {
	return !strings.Contains(string(must(os.ReadFile(r.ID))), event)
}

func isFailure(err error) bool { return errors.As(err, new(*quorate.StepError)) }

// logged logs a value, or the error of a step or a child.
func (r run) logged(value string, err error, onValue, onError string) (string, error) {
	if err == nil {
		r.log(onValue, value)
	} else if failed, ok := errors.AsType[*quorate.StepError](err); ok {
		r.log(onError, failed.Message)
	}
	return value, err
}

func (r run) execute(name string) (string, error) {
	socket, err := net.Dial("tcp", "127.0.0.1:"+os.Getenv("STEP_PORT"))
	if err != nil {
		return "", err
	}
	defer socket.Close()
	fmt.Fprintln(socket, r.ID, r.Token, name)
	line, _ := io.ReadAll(socket)
	switch outcome := strings.TrimSpace(string(line)); {
	case strings.HasPrefix(outcome, "value"):
		return outcome, nil
	case strings.HasPrefix(outcome, "refuse"):
		return "", quorate.Refuse(errors.New(outcome))
	default:
		return "", errors.New(outcome)
	}
}

func (r run) runSet(ctx context.Context, n node, timeout time.Duration) (string, error) {
	var jobs []quorate.NewJob[string]
	for index := range n.Size {
		jobs = append(jobs, child.Job(fmt.Sprintf("%s %d/%s/%d", r.ID, r.restarts, n.Name, index)))
	}
	joined := func(words []string, err error) (string, error) {
		return cmp.Or(strings.ReplaceAll(strings.Join(words, "+"), " ", ""), "empty"), err
	}
	if n.Op == "call" {
		result, err := quorate.Call(ctx, n.Name, jobs[0])
		return strings.TrimSpace(result), err
	} else if !n.AllowsFailures {
		return joined(quorate.Gather(ctx, n.Name, jobs, quorate.ChildTimeout(timeout)))
	}
	children, err := quorate.GatherOutcomes(ctx, n.Name, jobs, quorate.ChildTimeout(timeout))
	if err != nil {
		return "", err
	}
	var words []string
	for outcome, err := range children.Outcomes() {
		if err != nil {
			return "", err
		}
		words = append(words, cmp.Or(outcome.Error, outcome.Result))
	}
	return joined(words, nil)
}

func (r run) call(ctx context.Context, n node) (string, error) {
	r.log("call", n.Name)
	timeout, receive := quorate.Forever, quorate.Receive[string]
	if n.Ms != nil {
		timeout = time.Duration(*n.Ms) * time.Millisecond
	}
	switch n.Op {
	case "step":
		var options []quorate.StepOption
		if n.Attempts > 0 {
			options = append(options, quorate.StepAttempts(n.Attempts))
		}
		return quorate.Step(ctx, n.Name, func(context.Context) (string, error) { return r.execute(n.Name) }, options...)
	case "sleep":
		return "slept", quorate.Sleep(ctx, n.Name, timeout)
	case "receive":
		if n.Close {
			receive = quorate.ReceiveOrClose[string]
		}
		message, err := receive(ctx, n.Name, timeout, n.Topics...)
		return message.Value, err
	}
	return r.runSet(ctx, n, timeout)
}

func (r run) evaluate(ctx context.Context, n node) (value string, err error) {
	switch n.Op {
	case "deploy":
		if runs := strings.Count(string(must(os.ReadFile(r.ID))), " begin "); runs < n.Runs[0] || runs >= n.Runs[1] {
			return r.evaluate(ctx, n.Children[0])
		}
		r.log("deployed")
		return r.evaluate(ctx, n.Children[1])
	case "sequence":
		for _, part := range n.Children {
			word, err := r.evaluate(ctx, part)
			if err != nil {
				return "", err
			}
			value += word
		}
	case "if":
		if value, err = r.evaluate(ctx, n.Children[0]); err != nil {
			return "", err
		} else if strings.ContainsAny(value[len(value)-1:], "02468") {
			return r.evaluate(ctx, n.Children[1])
		}
		return r.evaluate(ctx, n.Children[2])
	case "try":
		if value, err = r.evaluate(ctx, n.Children[0]); isFailure(err) {
			word, handlerErr := r.evaluate(ctx, n.Children[1])
			if handlerErr != nil || !n.Rethrows {
				return word, handlerErr
			}
		}
	case "all":
		// As in an errgroup, a failure cancels the context of the other branch.
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var words [2]string
		var errs [2]error
		done := make(chan struct{})
		for i := range 2 {
			go func() {
				if words[i], errs[i] = r.evaluate(ctx, n.Children[i]); errs[i] != nil {
					cancel()
				}
				done <- struct{}{}
			}()
		}
		_, _ = <-done, <-done
		if errs[1] != nil && !isFailure(errs[1]) {
			return "", errs[1] // Another branch's error must not hide a suspension.
		}
		return words[0] + words[1], cmp.Or(errs[0], errs[1])
	case "removed":
		if r.isFirst("call removed") {
			_, err = r.evaluate(ctx, n.Children[0])
		}
	case "glitch":
		if r.isFirst("end glitch") {
			r.log("end glitch")
			err = errors.New("glitch")
		}
	case "restart":
		if must(quorate.LastCheckpoint[int](ctx)) != 7 {
			r.log("end restart")
			err = quorate.Restart(ctx, 7)
		}
	default:
		if value, err = r.call(ctx, n); errors.Is(err, quorate.ErrWaitTimedOut) {
			value, err = "timeout", nil
		}
		return r.logged(value, err, "outcome "+n.Name, "outcome "+n.Name)
	}
	return value, err
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	worker := quorate.NewWorker(must(quorate.NewClient(quorate.Config{})), quorate.WorkerConfig{Concurrency: must(strconv.Atoi(os.Args[2]))})
	program := quorate.NewTask[node, string]("default", quorate.Queue(os.Args[1]))
	program.Handle(worker, func(ctx context.Context, job *quorate.Job[node]) (string, error) {
		restarts, err := quorate.Restarts(ctx)
		if err != nil {
			return "", err
		}
		r := run{job.JobInfo, restarts}
		r.log("begin", restarts, job.Attempt)
		value, err := r.evaluate(ctx, job.Args)
		return r.logged(value, err, "end completed", "end failed")
	}, quorate.Changed("removed"))
	must(0, worker.Run(ctx))
}
