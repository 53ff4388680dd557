package quorate

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"time"
)

// Forever is a timeout that never passes.
const Forever time.Duration = math.MaxInt64

// The pause between the requests of a wait that keeps its lease. It is shortest around the deadline.
const pollIntervalMin, pollIntervalMax = 20 * time.Millisecond, time.Second

var errMixed = refusef("a job can't have both checkpoints and steps or waits: use a step, or Restart")

// Sleep suspends the job for d, without occupying a worker. It returns [ErrSuspended], and nil in the run after the
// sleep. The first run that gets here fixes the end, and [Client.Wake] ends it early. Like all waits, it ignores the
// deadline and cancellation of ctx.
func Sleep(ctx context.Context, name string, d time.Duration) error {
	_, err := waitFor[json.RawMessage](ctx, name, d, fields{"sleep": true})
	if _, isTimeout := err.(*timeoutError); isTimeout {
		return nil
	}
	return err
}

// Message is a message from [Client.Send].
type Message[T any] struct {
	Topic string
	Value T
}

// Receive suspends the job until it has a message of one of up to 16 topics, and returns the oldest. After the timeout,
// it returns [ErrWaitTimedOut]. For a value of another type, it returns a [*StepError].
func Receive[T any](ctx context.Context, name string, timeout time.Duration, topics ...string) (Message[T], error) {
	return waitFor[Message[T]](ctx, name, timeout, fields{"topics": append([]string{}, topics...)})
}

// ReceiveOrClose is like [Receive], but after a timeout the job rejects further messages, so it can end without dropping one.
func ReceiveOrClose[T any](ctx context.Context, name string, timeout time.Duration, topics ...string) (Message[T], error) {
	return waitFor[Message[T]](ctx, name, timeout, fields{"topics": append([]string{}, topics...), "close": true})
}

// A timeoutError is ErrWaitTimedOut with the name of its wait.
type timeoutError struct{ name, detail string }

func (e *timeoutError) Error() string { return "the wait for " + e.name + " timed out" + e.detail }
func (e *timeoutError) Unwrap() error { return ErrWaitTimedOut }

func waitFor[T any](ctx context.Context, name string, timeout time.Duration, body fields) (value T, err error) {
	c, err := begin(ctx, "wait", name)
	if err != nil {
		return value, err
	}
	defer c.finish()
	if err := c.proceedToWait(); err != nil {
		return value, err
	}
	data, err := c.wait(deadlineAfter(timeout), body)
	if err != nil {
		return value, err
	}
	if value, err = decode[T](data); err != nil {
		return value, &StepError{name, "its value has another type: " + err.Error()}
	}
	return value, nil
}

// deadlineAfter returns the zero time for Forever.
func deadlineAfter(timeout time.Duration) time.Time {
	if timeout == Forever {
		return time.Time{}
	}
	return time.Now().Add(fromMillis(millis(timeout)))
}

// wait returns the value of a wait that has ended. It keeps the lease while steps work, and then releases the job.
func (c *call) wait(deadline time.Time, body fields) (json.RawMessage, error) {
	state := c.history.Load().Waits[c.name]
	if !state.Read {
		defer c.idle()()
		body["name"], body["workflow"] = c.name, true
		for state = (waitState{}); ; {
			if c.holds(c.isOver) {
				return nil, ErrSuspended
			}
			wasIdle, interval := c.holds(c.isIdle), pollIntervalMax
			if err := c.inTurn(func() error { return c.ask(deadline, body, &state) }); err != nil {
				return nil, err
			}
			if state.Status == "signalled" || state.Status == "timed_out" {
				break
			}
			if !deadline.IsZero() {
				interval = min(max(time.Until(deadline).Abs(), pollIntervalMin), pollIntervalMax)
			}
			c.until(interval, func() bool { return c.isIdle() != wasIdle })
		}
	}
	if state.Status == "timed_out" {
		err := &timeoutError{name: c.name}
		if set := state.Children; set != nil {
			err.detail = fmt.Sprintf(": %d of %d children had completed", set.Completed, set.Total)
		}
		return nil, err
	}
	return state.Value, nil
}

// ask reads the state of a wait. If the wait lasts and nothing else works, it releases the job.
func (c *call) ask(deadline time.Time, body fields, state *waitState) error {
	mayRelease, err := c.mayRelease()
	if err != nil || c.holds(c.isOver) {
		return err
	}
	if !deadline.IsZero() {
		body["timeout_ms"] = millis(time.Until(deadline))
	}
	keeping, releasing := maps.Clone(body), maps.Clone(body)
	keeping["keep_lease"] = true
	c.mu.Lock()
	// A wait would delay a step that a shutdown holds back, and a message could cut a snooze short.
	next, needsRelease := c.nextRetry(), c.heldBack > 0 || c.lastSnooze() != nil
	c.mu.Unlock()
	isAccepted := false
	if mayRelease && !needsRelease {
		if next != nil {
			releasing["wake_in_ms"] = millis(time.Until(next.at))
		}
		err = c.releasing(func() (_ bool, err error) {
			isAccepted, err = c.write(c.post("wait", releasing), state)
			return isAccepted && state.Status == "waiting", err
		})
	}
	if err == nil && !isAccepted {
		isAccepted, err = c.write(c.post("wait", keeping), state)
	}
	switch {
	case err != nil:
		return err
	case isAccepted && state.Status != "waiting":
		c.update(func() { c.activeAt = time.Now() })
		if c.hasUnsaved() {
			// Repeating the wait moves it behind the outcomes that are saved late.
			c.unsaved = append(c.unsaved, c.post("wait", keeping))
		}
	case mayRelease && (needsRelease || c.isDraining()):
		return c.release()
	}
	return nil
}

// Restart replaces the job's steps and waits with state, and runs the handler again from the top, like Temporal's
// continue-as-new. [LastCheckpoint] then returns the state. Restart always returns an error, which the handler must return.
func Restart[T any](ctx context.Context, state T) error {
	r, err := enter(ctx, "Restart")
	if err != nil {
		return err
	}
	data, err := encodeSaved[T](state)
	if err != nil {
		return r.abort(refusef("the state of the restart can't be saved as JSON: %w", err))
	}
	r.update(func() {
		if !r.hasEnded {
			r.hasEnded, r.restart = true, data
		}
	})
	return ErrSuspended
}

func (r *run) sendRestart() error {
	if err := r.flush(false); err != nil {
		return err
	}
	for r.check() == nil {
		if err := r.releasing(func() (bool, error) { return r.write(r.post("restart", fields{"value": r.restart}), nil) }); err != nil {
			return err
		}
		if err := r.flush(true); err != nil {
			return err
		}
		if !r.hasUnsaved() && r.isDraining() {
			return r.release()
		}
		sleep(r.ctx, retryDelay)
	}
	return nil
}

// Restarts returns how often the job has restarted.
func Restarts(ctx context.Context) (int, error) {
	r, err := runOf(ctx)
	if err != nil {
		return 0, err
	}
	return r.history.Load().Restarts, nil
}

// LastCheckpoint returns the value of the last [Checkpoint] or [Restart], or the zero value if there is none.
func LastCheckpoint[T any](ctx context.Context) (value T, err error) {
	r, err := runOf(ctx)
	if err != nil {
		return value, err
	}
	err = r.inTurn(func() error {
		if value, err = decode[T](r.checkpoint); err != nil {
			return fmt.Errorf("the checkpoint has another type: %w", err)
		}
		return nil
	})
	return value, err
}

// Checkpoint saves the progress of a long computation, so that a later attempt can resume. A job has either
// checkpoints, or steps and waits. At a shutdown, it returns [ErrSuspended] once the value is saved. If the cluster
// has no space for the value, it only logs a warning.
func Checkpoint[T any](ctx context.Context, value T) error {
	r, err := enter(ctx, "Checkpoint")
	if err != nil {
		return err
	}
	data, err := encodeSaved[T](value)
	if err != nil {
		return r.abort(refusef("the checkpoint can't be saved as JSON: %w", err))
	}
	r.update(func() { r.hasCheckpoint = true })
	if r.holds(func() bool { return len(r.calls) > 0 }) {
		return r.abort(errMixed)
	}
	return r.inTurn(func() error {
		for r.checkpoint = data; ; {
			err := r.repeat(r.post("save", fields{"number": r.checkpointNumber + 1, "value": data}), nil)
			// An earlier checkpoint may have been saved, although its response was lost.
			saved, isKnown := rejection(err).Details["number"].(float64)
			switch {
			case isKnown && int64(saved) != r.checkpointNumber:
				r.checkpointNumber = int64(saved)
			case isFull(err):
				r.log().Warn("can't save the checkpoint; the job continues", "error", err)
				return nil
			case err != nil:
				return err
			case r.isDraining():
				return r.release()
			default:
				r.checkpointNumber++
				return nil
			}
		}
	})
}
