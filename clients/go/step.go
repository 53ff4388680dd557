package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"
)

const (
	stepErrorBytesMax = 1024
	// holdBackTimeout is how long a shutdown holds a step back while others run. They may need its result.
	holdBackTimeout = 10 * time.Second
)

// StepOption configures a step.
type StepOption func(*stepConfig)

type stepConfig struct{ attempts int }

// StepAttempts sets a step's number of attempts, from 1 to 1,000. Default: the job's [MaxAttempts].
func StepAttempts(n int) StepOption { return func(c *stepConfig) { c.attempts = n } }

// Step runs a function until it succeeds or has used its attempts, with the job's backoff between them. It saves the
// outcome, and later runs of the job get that outcome without calling the function. The value is always decoded from
// its JSON. If the worker dies before the save, the function runs again, so make it idempotent; see [StepKey]. If the
// step has only one attempt, the job fails instead.
//
// After the last attempt, Step returns a [*StepError]. Any other error means that the run has ended: return it.
//
// The function's context has the values of ctx, and each attempt gets the time that ctx had left at the call. Only
// the job cancels it. So if a branch of an errgroup fails, the others still reach their outcomes, as in every run.
func Step[T any](ctx context.Context, name string, run func(ctx context.Context) (T, error), options ...StepOption) (value T, err error) {
	c, err := begin(ctx, "step", name)
	if err != nil {
		return value, err
	}
	defer c.finish()
	history := c.history.Load()
	config := stepConfig{attempts: history.StepAttempts}
	for _, option := range options {
		option(&config)
	}
	if config.attempts < 1 || config.attempts > 1000 {
		return value, c.abort(refusef("the step %s must have 1 to 1000 attempts", name))
	}
	data, isSaved := history.Steps[name]
	if !isSaved {
		data, err = c.execute(ctx, config.attempts, func(ctx context.Context) (any, error) { return run(ctx) }, encodeSaved[T])
		if err != nil {
			return value, err
		}
	}
	if value, err = decode[T](data); err != nil {
		return value, c.abort(fmt.Errorf("the saved value of the step %s has another type: %w", name, err))
	}
	return value, nil
}

// Exec is [Step] for a function without a value.
func Exec(ctx context.Context, name string, run func(ctx context.Context) error, options ...StepOption) error {
	_, err := Step(ctx, name, func(ctx context.Context) (any, error) { return nil, run(ctx) }, options...)
	return err
}

// StepKey returns an idempotency key for the step that got this context: "ID/RESTARTS/NAME". It is the same in all
// attempts of the step, and differs after a [Restart]. It panics for any other context.
func StepKey(ctx context.Context) string {
	c, _ := ctx.Value(stepKey{}).(*call)
	if c == nil {
		panic("quorate: StepKey needs the context that the step's function got")
	}
	return fmt.Sprintf("%s/%d/%s", c.job.ID, c.history.Load().Restarts, c.name)
}

// encodeSaved returns the JSON of a value, if a later run can read it.
func encodeSaved[T any](value any) (json.RawMessage, error) {
	data, err := marshal(value)
	if err == nil {
		_, err = decode[T](data)
	}
	return data, err
}

// execute makes attempts until the step has an outcome, and saves it.
func (c *call) execute(
	ctx context.Context, attempts int, run func(context.Context) (any, error), encode func(any) (json.RawMessage, error),
) (json.RawMessage, error) {
	history, timeout := c.history.Load(), Forever
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline)
	}
	failed := history.Errors[c.name]
	if failed.Final {
		return nil, c.fail(&StepError{c.name, failed.Message})
	}
	if failed.RetryIn != nil && failed.Attempt < attempts {
		if err := c.backOff(retry{at: history.readAt.Add(fromMillis(*failed.RetryIn)), reason: failed.Message}); err != nil {
			return nil, err
		}
	}
	for hasStarted := false; ; hasStarted = true {
		if failed.Final || failed.Attempt >= attempts || failed.Attempt > 0 && c.holds(c.isOver) {
			failed.Final, failed.RetryIn = true, nil
			if err := c.saveError(failed); err != nil {
				return nil, err
			}
			return nil, c.fail(&StepError{c.name, failed.Message})
		}
		if history.ReadOnly {
			return nil, c.abort(fmt.Errorf("a job in a dead-letter queue can't save the step %s: move it back first", c.name))
		}
		var err error
		if hasStarted {
			err = cmp.Or(c.admit(), c.inTurn(c.check))
		} else {
			err = c.proceedToStep(attempts)
		}
		if err != nil {
			return nil, err
		}

		startedAt := time.Now()
		data, err := c.invokeStep(ctx, timeout, run, encode)
		if c.holds(func() bool { return c.isMisused || err != nil && c.err != nil && errors.Is(err, c.err) }) {
			return nil, c.check()
		}
		if err == nil {
			return data, c.saveValue(data, attempts, time.Since(startedAt))
		}
		// An interrupted step has no outcome, and runs again.
		if err := c.interruption(); err != nil {
			return nil, err
		}
		if failed, err = c.onError(err, failed, attempts); err != nil {
			return nil, err
		}
	}
}

// isInsideStep reports whether this goroutine runs a step's function. That may have captured the handler's context.
func isInsideStep() bool {
	var callers [64]uintptr
	for frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])]); ; {
		if frame, more := frames.Next(); strings.HasSuffix(frame.Function, ".(*call).invokeStep") || !more {
			return more
		}
	}
}

func (c *call) invokeStep(
	ctx context.Context, timeout time.Duration, run func(context.Context) (any, error), encode func(any) (json.RawMessage, error),
) (data json.RawMessage, err error) {
	stepCtx, cancel := context.WithCancelCause(context.WithValue(context.WithoutCancel(ctx), stepKey{}, c))
	defer cancel(nil)
	// The job's own deadline ends the context below, with the usual error.
	defer context.AfterFunc(c.ctx, func() {
		if cause := context.Cause(c.ctx); cause != context.DeadlineExceeded {
			cancel(cause)
		}
	})()
	if deadline, ok := c.ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline))
	}
	if timeout != Forever {
		var stop context.CancelFunc
		stepCtx, stop = context.WithTimeout(stepCtx, timeout)
		defer stop()
	}
	hasReturned := false
	defer func() {
		if !hasReturned && err == nil {
			_ = c.abort(fmt.Errorf("the step %s called runtime.Goexit", c.name))
		}
	}()
	defer recoverInto(&err)
	value, err := run(stepCtx)
	hasReturned = true
	if err != nil {
		_ = err.Error() // A nil pointer in the interface panics here instead of in the worker.
		return nil, err
	}
	if data, err = encode(value); err != nil {
		return nil, c.abort(refusef("the step %s has run, but its value can't be saved as JSON: %w", c.name, err))
	}
	return data, nil
}

// onError handles a failed attempt. Unless the returned error is final, it has waited until the next attempt is due.
func (c *call) onError(err error, last savedError, attempts int) (savedError, error) {
	var verdict Verdict
	if found := &verdict; errors.As(err, &found) {
		verdict = *found
	}
	if verdict.snooze {
		snooze := retry{at: time.Now().Add(*verdict.delay), reason: "snoozed", isSnooze: true, pausesQueue: verdict.pausesQueue}
		if err := c.backOff(snooze); err != nil || !c.holds(c.isOver) {
			return last, err
		}
		return last, ErrSuspended
	}
	message := cut(c.client.access.mask(describe(err)), stepErrorBytesMax)
	failed := savedError{Type: "error", Message: message, Attempt: last.Attempt + 1}
	c.logger().Warn("step failed", "step", c.name, "step_attempt", failed.Attempt, "error", message)
	if failed.Final = verdict.final || failed.Attempt >= attempts; failed.Final {
		return failed, nil
	}
	delay := time.Second << min(failed.Attempt-1, 6)
	if verdict.delay != nil {
		ms := millis(*verdict.delay)
		delay, failed.RetryIn = *verdict.delay, &ms
	}
	var response struct {
		RetryIn int64 `json:"retry_in_ms"`
	}
	var isSaved bool
	if err := c.inTurn(func() (err error) {
		isSaved, err = c.write(c.post("save", fields{"step": c.name, "workflow": true, "error": failed}), &response)
		return err
	}); err != nil {
		return failed, err
	}
	if isSaved {
		return failed, c.backOff(retry{at: time.Now().Add(fromMillis(response.RetryIn)), reason: message})
	}
	// A release would lose the count of attempts.
	for at := time.Now().Add(delay); time.Now().Before(at) && !c.isDraining() && !c.holds(c.isOver) && c.check() == nil; {
		c.until(min(time.Until(at), retryDelay), nil)
	}
	return failed, nil
}

// backOff waits until a retry is due or the handler has returned. If nothing else works, this or the open wait releases the job.
func (c *call) backOff(due retry) error {
	next, at := &due, due.at
	next.reason = "the step " + c.name + ": " + next.reason
	c.update(func() { c.retries = append(c.retries, next) })
	defer c.update(func() { c.retries = slices.DeleteFunc(c.retries, func(other *retry) bool { return other == next }) })
	defer c.idle()()
	isAlone := func() bool { return c.isIdle() && c.openWait == nil }
	for time.Now().Before(at) && !c.holds(c.isOver) {
		wasAlone := c.holds(isAlone)
		if err := c.inTurn(func() error {
			if mayRelease, err := c.mayRelease(); !mayRelease || !c.holds(isAlone) {
				return err
			}
			return c.release()
		}); err != nil {
			return err
		}
		c.until(min(time.Until(at), retryDelay), func() bool { return isAlone() != wasAlone })
	}
	return nil
}

// admit releases the job at a shutdown, so that the step starts on another worker. Another release may be under way when
// it returns, so take the turn before the step starts.
func (c *call) admit() (err error) {
	if !c.isDraining() {
		return nil
	}
	c.update(func() { c.heldBack++ })
	defer c.update(func() { c.heldBack-- })
	defer c.idle()()

	deadline := time.Now().Add(holdBackTimeout)
	for hasUnsaved := false; err == nil && !hasUnsaved && time.Now().Before(deadline) && !c.holds(c.isOver); {
		c.until(time.Until(deadline), c.isIdle)
		err = c.inTurn(func() error {
			mayRelease, err := c.mayRelease()
			if hasUnsaved = c.hasUnsaved(); !mayRelease {
				return err
			}
			return c.release()
		})
	}
	return err
}
