package quorate

import (
	"cmp"
	"errors"
	"fmt"
	"time"
)

// Errors of calls to the cluster.
var (
	// ErrUnreachable means that the call reached no server, and had no effect.
	ErrUnreachable = errors.New("quorate: can't reach a server")
	// ErrOutcomeUnknown means that the call may have been applied. Repeating it with the same [ID] is safe.
	ErrOutcomeUnknown = errors.New("quorate: the call may have been applied")
	// ErrResultLost means that a job has completed, but its result is omitted or no longer stored. If a handler returns
	// it, its job fails without a retry.
	ErrResultLost = errors.New("quorate: the result isn't stored")
)

// Reasons why a handler's context ends, as [context.Cause] returns them. At the job's [Timeout], the cause is
// [context.DeadlineExceeded].
var (
	// ErrLeaseLost means that another worker may get the job, or already has it.
	ErrLeaseLost = errors.New("quorate: the job's lease is lost")
	// ErrCancelled means that the job was cancelled.
	ErrCancelled = errors.New("quorate: the job was cancelled")
	// ErrShutdown means that the worker is stopping, and its drain timeout has passed.
	ErrShutdown = errors.New("quorate: the worker is shutting down")
	// ErrSuspended means that the job was released or stopped, and will run again from the top. Return it from the
	// handler. If the handler ignores it, later steps return it too, and the handler's result is discarded.
	ErrSuspended = errors.New("quorate: the job is suspended")
)

// ErrWaitTimedOut is the outcome of a wait whose timeout has passed. If the handler returns it, the job fails
// without a retry, because every run would get it again.
var ErrWaitTimedOut = errors.New("quorate: the wait timed out")

// APIError is a server's rejection of a call.
type APIError struct {
	// Code is stable, such as "not_found" or "queue_full".
	Code    string `json:"code"`
	Message string `json:"error"`
	// Retryable reports whether the same call may succeed later.
	Retryable bool `json:"retryable"`
	// Applied is "no", or "unknown" if the call may have had an effect.
	Applied string `json:"applied"`
	// Details has further fields, such as "field", which names an invalid field.
	Details map[string]any `json:"details"`
}

func (e *APIError) Error() string { return fmt.Sprintf("quorate: %s (%s)", e.Message, e.Code) }

// StepError is the saved, final error of a step or of child jobs. Every run of the job gets the same StepError, so
// it doesn't wrap the original error. If the handler returns it, the job fails without a retry.
type StepError struct {
	// Step is the name of the step, the wait or the set of children.
	Step string
	// Message is the first 1 KiB of the step's error, or the first 256 bytes of the first unsuccessful child's.
	Message string
}

func (e *StepError) Error() string { return "the step " + e.Step + " failed: " + e.Message }

// JobError is returned for the result of a job that failed, was cancelled or expired.
type JobError struct{ Job *JobStatus }

func (e *JobError) Error() string {
	if e.Job.Error == "" {
		return fmt.Sprintf("quorate: job %s ended as %s", e.Job.ID, e.Job.State)
	}
	return fmt.Sprintf("quorate: job %s ended as %s: %s", e.Job.ID, e.Job.State, e.Job.Error)
}

// PanicError is the error of a handler or step that has panicked, as a middleware gets it.
type PanicError struct {
	// Value is the argument of panic.
	Value any
	Stack []byte
}

func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v\n%s", e.Value, e.Stack) }

// Refuse wraps an error so that the job, or the step, fails without further attempts.
func Refuse(err error) error { return &Verdict{err: err, final: true} }

// RetryAfter wraps an error so that the next attempt of the job, or of the step, starts after delay instead of the backoff.
func RetryAfter(err error, delay time.Duration) error { return &Verdict{err: err, delay: &delay} }

// Snooze returns an error that runs the job, or the step, again after delay, without using an attempt.
func Snooze(delay time.Duration) error { return &Verdict{delay: &delay, snooze: true} }

// PauseQueue is like [Snooze], and also lets no other job of the queue start for that long, up to 24 hours. Return it when
// a service that all the jobs need is down, or responds with HTTP 429.
func PauseQueue(pause time.Duration) error {
	return &Verdict{delay: new(min(pause, 24*time.Hour)), snooze: true, pausesQueue: pause > 0}
}

// Verdict is the error of [Refuse], [RetryAfter], [Snooze] and [PauseQueue]. A middleware or a test finds it with [errors.As].
type Verdict struct {
	err           error
	delay         *time.Duration
	final, snooze bool
	pausesQueue   bool
}

// IsRefusal reports whether the error came from [Refuse].
func (v *Verdict) IsRefusal() bool { return v.final }

// IsSnooze reports whether the error came from [Snooze] or [PauseQueue], so that it is no failure.
func (v *Verdict) IsSnooze() bool { return v.snooze }

// PausesQueue reports whether the error pauses the job's queue.
func (v *Verdict) PausesQueue() bool { return v.pausesQueue }

// Delay returns the delay of [RetryAfter], [Snooze] or [PauseQueue], or else 0.
func (v *Verdict) Delay() time.Duration { return *cmp.Or(v.delay, new(time.Duration)) }

func (v *Verdict) Unwrap() error { return v.err }

func (v *Verdict) Error() string {
	switch {
	case v.err != nil:
		return v.err.Error()
	case v.final:
		return "refused"
	}
	return "run again in " + v.delay.String()
}

// verdictOf returns the outermost verdict in err.
func verdictOf(err error) Verdict {
	if found, ok := errors.AsType[*Verdict](err); ok {
		return *found
	}
	var step *StepError
	return Verdict{final: errors.As(err, &step) || errors.Is(err, ErrWaitTimedOut) || errors.Is(err, ErrResultLost)}
}

// describe returns an error's text, which is never empty.
func describe(err error) string { return cmp.Or(err.Error(), fmt.Sprintf("%T", err)) }

func refusef(format string, args ...any) error { return Refuse(fmt.Errorf(format, args...)) }

// rejection returns the server's error in err. It has no code if there is none.
func rejection(err error) *APIError {
	found := &APIError{}
	errors.As(err, &found)
	return found
}

// isTransient reports whether the same call may succeed later. The token's file may get another token, too.
func isTransient(err error) bool {
	e := rejection(err)
	return e.Code == "" || e.Retryable || e.Code == "unauthorized"
}

// isFull reports whether the cluster or a queue had no space for a call.
func isFull(err error) bool {
	code := rejection(err).Code
	return code == "memory_full" || code == "disk_full" || code == "queue_full"
}
