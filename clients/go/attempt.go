package quorate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/encode"
)

const (
	// stopTimeout is how long a cancelled handler may run on before the worker warns.
	stopTimeout = 5 * time.Second
	// releaseDelay is how long a job that this worker can't start is left to other workers.
	releaseDelay = 5 * time.Second
)

// errLeaseExpired is a loss that the worker's own clock has found. The handler sees ErrLeaseLost.
var errLeaseExpired = errors.New("the lease has run out: no server renewed it in time, or the job's timeout was reached")

// JobInfo describes the running attempt of a job.
type JobInfo struct {
	ID    string `json:"work_id"`
	Queue string `json:"queue"`
	// Type is the name of the job's task.
	Type string `json:"work_type"`
	// Attempt counts from 1.
	Attempt     int `json:"attempt"`
	MaxAttempts int `json:"max_attempts"`
	Priority    int `json:"priority"`
	// Token is the fencing token. It grows with every claim, so a database can reject the writes of a stale attempt.
	Token int64             `json:"token"`
	Share string            `json:"share"`
	Tags  map[string]string `json:"tags"`
	// Payload is the JSON of the arguments.
	Payload json.RawMessage `json:"payload"`

	attempt *attempt
}

// Logger returns the worker's logger with the attributes job_id, job_type and job_attempt. With [WorkerConfig].Logs,
// it also writes to the job's log in the cluster.
func (j *JobInfo) Logger() *slog.Logger {
	if j == nil || j.attempt == nil {
		return slog.Default()
	}
	return j.attempt.logger()
}

// SetProgress stores any JSON value of up to 256 KiB, which `queue get` and the dashboard show.
func (j *JobInfo) SetProgress(ctx context.Context, progress any) error {
	if j == nil || j.attempt == nil {
		return nil // A test has called the handler directly.
	}
	return j.attempt.client.call(ctx, j.attempt.post("heartbeat", fields{"progress": progress}), nil)
}

// A grant is an item of a claim's response.
type grant struct {
	JobInfo
	Lost      bool
	HasSaved  bool  `json:"has_saved"`
	Lease     int64 `json:"lease_ms"`
	LeaseLeft int64 `json:"lease_expires_in_ms"`
	RunMax    int64 `json:"run_max_ms"`
}

// An attempt is one claim of a job, from the grant until the outcome is stored or the lease is lost.
type attempt struct {
	pool   *pool
	client *Client
	// job is the attempt's own copy, which a handler can't change.
	job JobInfo
	// held ends when the job is lost or released. ctx is the handler's context, which also ends at a shutdown or the deadline.
	held, ctx context.Context
	lose      context.CancelCauseFunc
	cleanUp   func()
	// isReleasing is set during a call that may release the job, because a heartbeat may report that first.
	isReleasing, hasReturned atomic.Bool
	// isRevoked means that a server has called the job cancelled or lost. A lease that ran out only here may still be valid.
	isRevoked atomic.Bool
	workflow  *run
	output    *output
	logger    func() *slog.Logger
}

type attemptKey struct{}

func newAttempt(p *pool, g *grant) *attempt {
	a := &attempt{pool: p, client: p.client, job: g.JobInfo}
	a.job.attempt, a.workflow, a.logger = a, &run{attempt: a, hasSaved: g.HasSaved}, sync.OnceValue(a.newLogger)
	if p.config.Logs {
		a.output = p.logs.newOutput(&a.job)
	}
	a.held, a.lose = context.WithCancelCause(p.calling)
	ctx, cancel := context.WithCancelCause(context.WithValue(a.held, attemptKey{}, a))
	stopWatching := context.AfterFunc(p.handling, func() { cancel(ErrShutdown) })
	stopDeadline := context.CancelFunc(func() {})
	if limit := fromMillis(g.RunMax); limit > 0 {
		ctx, stopDeadline = context.WithTimeout(ctx, limit-fromMillis(g.Lease-g.LeaseLeft)-min(limit/10, time.Second))
	}
	a.ctx, a.cleanUp = ctx, func() {
		p.leases.drop(g.Token)
		stopWatching()
		a.lose(nil)
		stopDeadline()
	}
	deadline, _ := ctx.Deadline()
	p.leases.hold(g, deadline, a.onLost)
	return a
}

// log returns the logger for the worker's own messages about the job.
func (a *attempt) log() *slog.Logger {
	return a.pool.log.With("job_id", a.job.ID, "job_type", a.job.Type, "job_attempt", a.job.Attempt)
}

func (a *attempt) onLost(cause error) {
	if cause == ErrLeaseLost && a.isReleasing.Load() {
		cause = ErrSuspended
	} else if context.Cause(a.ctx) == context.DeadlineExceeded && !a.hasReturned.Load() {
		a.log().Warn("the job's timeout was reached, but its handler is still running")
	} else if a.held.Err() == nil && !a.hasReturned.Load() {
		a.log().Warn("stopping the handler", "reason", cause)
	}
	if cause == ErrCancelled || cause == ErrLeaseLost {
		a.isRevoked.Store(true)
	}
	if cause == errLeaseExpired {
		cause = ErrLeaseLost
	}
	a.lose(cause)
}

// post returns a request of the job's holder.
func (a *attempt) post(verb string, body fields) request {
	body["work_id"], body["token"] = a.job.ID, a.job.Token
	return post("/work/"+verb, body)
}

// run calls the handler and reports its outcome. It frees the slot that the claim has taken.
func (a *attempt) run() {
	p := a.pool
	var result encodedResult
	var unstarted fields
	err := errors.New("the handler called runtime.Goexit")
	defer func() {
		err = a.workflow.end(err)
		a.hasReturned.Store(true)
		p.reports <- struct{}{}
		if verdictOf(err).pausesQueue {
			// The slot must not get another job before the servers know the pause.
			a.report(result, err, unstarted)
			<-p.slots
		} else {
			<-p.slots
			a.report(result, err, unstarted)
		}
		a.cleanUp()
		if a.output != nil {
			p.logs.end(a.output)
		}
		<-p.reports
		p.attempts.Done()
	}()
	switch handle := p.handlers[a.job.Type]; {
	case p.claiming.Err() != nil || a.held.Err() != nil:
		unstarted = fields{"reason": reasonStopping}
	case handle.run == nil:
		a.log().Warn("released the job, because this worker has no handler for it")
		unstarted = fields{"reason": "the worker has no handler for it", "delay_ms": millis(releaseDelay)}
	default:
		defer a.warnIfStuck()()
		result, err = a.handle(handle)
	}
}

func (a *attempt) handle(handle handler) (result encodedResult, err error) {
	var value any
	job, wasCalled := a.job, false
	next := func(ctx context.Context) (err error) {
		defer recoverInto(&err)
		wasCalled = true
		if err = a.refuseReferences(); err == nil {
			value, err = handle.run(ctx, &job)
		}
		return err
	}
	for _, middleware := range slices.Backward(a.pool.config.Middleware) {
		inner := next
		next = func(ctx context.Context) error { return middleware(ctx, &job, inner) }
	}
	defer recoverInto(&err)
	if err = next(a.ctx); err != nil {
		_ = err.Error() // A nil pointer in the interface panics here instead of in the worker.
		return result, err
	}
	if !wasCalled {
		return result, errors.New("a middleware returned nil without calling the handler")
	}
	result.data, result.omitted = encode.Result(value)
	return result, nil
}

// recoverInto turns a panic into an error with its stack. Defer it directly.
func recoverInto(err *error) {
	if value := recover(); value != nil {
		// The first frames are those of this function.
		stack := debug.Stack()
		*err = &PanicError{value, stack[max(bytes.Index(stack, []byte("\npanic(")), 0):]}
	}
}

// warnIfStuck warns if the handler ignores the end of its context, until the returned function is called.
func (a *attempt) warnIfStuck() (stop func()) {
	returned := make(chan struct{})
	stopWatching := context.AfterFunc(a.ctx, func() {
		select {
		case <-returned:
		case <-time.After(stopTimeout):
			a.log().Warn("the handler ignores its context, and keeps its slot until it returns", "reason", context.Cause(a.ctx))
		}
	})
	return func() {
		stopWatching()
		close(returned)
	}
}

// refuseReferences fails a job whose argument, or an item of it, is {"$result": ID} for one of its dependencies.
// Only Python resolves those, and a handler would get a zero value.
func (a *attempt) refuseReferences() error {
	if !bytes.Contains(a.job.Payload, []byte("$result")) {
		return nil
	}
	var ids []string
	args, _ := decode[fields](a.job.Payload)
	for _, arg := range args {
		items, _ := arg.([]any)
		for _, item := range append(items, arg) {
			if object, _ := item.(fields); len(object) == 1 {
				if id, ok := object["$result"].(string); ok {
					ids = append(ids, id)
				}
			}
		}
	}
	if len(ids) == 0 {
		return nil
	}
	status, err := a.client.Get(a.ctx, a.job.ID)
	if err != nil && rejection(err).Code != "forbidden" {
		return Snooze(releaseDelay)
	}
	for _, id := range ids {
		if status == nil || slices.Contains(status.DependsOn, id) {
			return refusef("an argument refers to the result of job %s ($result), which only Python workers resolve. "+
				"Pass the value, or the job's id", id)
		}
	}
	return nil
}
