package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"
)

// A store reads and saves a run's outcomes, through outages and shortages.
type store struct {
	history atomic.Pointer[history]
	// unsaved has the outcomes that the cluster had no space for, in order.
	unsaved []request
	// isMarked means that the job fails if this attempt is lost, instead of taking another branch.
	isMarked bool
	retryAt  time.Time
	// deferred is nil unless a value waits for the next request, or else for its timer.
	deferred      *deferredValue
	deferredTimer *time.Timer
	// The last checkpoint, and the number of the last one that was saved.
	checkpoint       json.RawMessage
	checkpointNumber int64
}

// history is what the job had saved before this run.
type history struct {
	Steps        map[string]json.RawMessage
	Errors       map[string]savedError
	Waits        map[string]waitState
	Started      []string
	Order        [][2]string
	Checkpoint   json.RawMessage
	Number       int64
	Restarts     int
	StepAttempts int    `json:"step_attempts"`
	ReadOnly     bool   `json:"read_only"`
	Postpone     *int64 `json:"postpone_ms"`
	readAt       time.Time
}

func (h *history) hasCalls() bool { return len(h.Steps)+len(h.Errors)+len(h.Waits)+len(h.Started) > 0 }

type savedError struct {
	Type    string `json:"type"`
	Message string `json:"message"`
	Attempt int    `json:"attempt"`
	Final   bool   `json:"final"`
	RetryIn *int64 `json:"retry_in_ms,omitempty"`
}

type waitState struct {
	Status string
	Value  json.RawMessage
	Read   bool
	// Children is set if the wait is for child jobs.
	Children *struct{ Total, Completed int }
}

// inTurn runs a section while no other request of the run is under way. An error ends the run.
func (r *run) inTurn(section func() error) error {
	r.turn.Lock()
	defer r.turn.Unlock()
	if err := section(); err != nil {
		return r.abort(err)
	}
	return nil
}

// load reads the history once. It releases a job that must not run yet.
func (r *run) load() error {
	if r.history.Load() != nil {
		return nil
	}
	return r.inTurn(func() error {
		if r.history.Load() != nil {
			return nil
		}
		h, err := r.readHistory()
		if err != nil {
			return err
		}
		if h.Postpone != nil {
			return r.sendRelease(fields{"reason": "the cluster has no space for its children yet", "delay_ms": h.Postpone, "unstarted": true})
		}
		h.readAt, r.checkpoint, r.checkpointNumber = time.Now(), h.Checkpoint, h.Number
		r.proceeds = make(chan struct{}, concurrentProceedsMax)
		r.history.Store(h)
		return nil
	})
}

func (r *run) readHistory() (*history, error) {
	var h history
	path := fmt.Sprintf("/work/saved/%s?token=%d&workflow=true&messages=true", r.job.ID, r.job.Token)
	return &h, r.repeat(request{method: http.MethodGet, path: path}, &h)
}

// repeat sends a request until a server accepts or rejects it, for as long as the job is held.
func (r *run) repeat(req request, out any) error {
	req.failsWhenFull = true
	ctx, cancel := r.pool.untilExit()
	defer cancel()
	defer context.AfterFunc(r.held, cancel)()
	for hasWarned := false; r.held.Err() == nil; hasWarned = true {
		err := r.client.call(ctx, req, out)
		switch refusal := rejection(err); {
		case err == nil:
			return nil
		case refusal.Details["job_failed"] == true:
			r.log().Error("job failed permanently", "error", refusal.Message)
			r.lose(Refuse(err))
		case refusal.Code == "stale_token" && refusal.Details["state"] == "cancelled":
			r.onLost(ErrCancelled)
		case refusal.Code == "stale_token":
			r.isReleasing.Store(false)
			r.onLost(ErrLeaseLost)
		case refusal.Code == "payload_too_large" || refusal.Code == "invalid_argument" || refusal.Code == "invalid_json" || refusal.Code == "id_conflict":
			return Refuse(err)
		case isFull(err) || !isTransient(err):
			return err
		case r.held.Err() != nil:
		case ctx.Err() != nil:
			return ErrShutdown
		default:
			if !hasWarned {
				r.log().Warn("can't read or save the job's steps; retrying", "error", err)
			}
			sleep(ctx, retryDelay)
		}
	}
	return context.Cause(r.held)
}

// write is like repeat, but a lack of space is no error. It reports whether the request was accepted.
func (r *run) write(req request, out any) (bool, error) {
	err := r.repeat(req, out)
	if isFull(err) {
		return false, nil
	}
	return err == nil, err
}

// releasing makes a call that may release the job. If the call says that it has, the run ends.
func (r *run) releasing(send func() (hasReleased bool, err error)) error {
	r.isReleasing.Store(true)
	defer r.isReleasing.Store(false)
	hasReleased, err := send()
	if err != nil || !hasReleased {
		return err
	}
	return r.suspend()
}

// suspend ends the attempt without a report, because the server has ended it.
func (r *run) suspend() error {
	r.lose(ErrSuspended)
	r.pool.leases.drop(r.job.Token)
	return ErrSuspended
}

func (r *run) sendRelease(body fields) error {
	return r.releasing(func() (bool, error) { return true, r.repeat(r.post("release", body), nil) })
}

func (r *run) hasUnsaved() bool { return r.isMarked || len(r.unsaved) > 0 }

// saveError stores a step's final error, or keeps it in a shortage.
func (c *call) saveError(failed savedError) error {
	return c.inTurn(func() error {
		c.enqueue(fields{"step": c.name, "error": failed})
		return c.flush(false)
	})
}

// enqueue appends a step's outcome to those that flush sends.
func (r *run) enqueue(body fields) {
	r.enqueueDeferred()
	body["workflow"] = true
	r.unsaved = append(r.unsaved, r.post("save", body))
}

// flush sends the unsaved outcomes. After a rejection, only an urgent flush tries again at once.
func (r *run) flush(isUrgent bool) error {
	r.enqueueDeferred()
	for len(r.unsaved) > 0 && (isUrgent || !time.Now().Before(r.retryAt)) {
		isSaved, err := r.write(r.unsaved[0], nil)
		if err != nil {
			r.unsaved = r.unsaved[1:]
			return err
		}
		if !isSaved {
			if r.retryAt.IsZero() {
				r.log().Warn("the cluster has no space for the job's steps yet; the job continues")
			}
			r.retryAt = time.Now().Add(retryDelay)
			break
		}
		r.unsaved = r.unsaved[1:]
	}
	if unsaved := len(r.unsaved) > 0; unsaved != r.isMarked {
		if err := r.repeat(r.post("start", fields{"unsaved": unsaved}), nil); err != nil {
			return err
		}
		r.isMarked = unsaved
	}
	return nil
}

// mayRelease reports whether no call is working or due, and everything is saved.
func (r *run) mayRelease() (bool, error) {
	if err := r.flush(false); err != nil {
		return false, err
	}
	for r.holds(func() bool { return r.isIdle() && time.Since(r.activeAt) < settleTime }) {
		time.Sleep(settleTime / 4)
	}
	// A release would hide the error.
	if err := r.check(); err != nil {
		return false, err
	}
	return !r.hasUnsaved() && r.holds(func() bool {
		next := r.nextRetry()
		return r.isIdle() && !r.hasEnded && (next == nil || r.heldBack > 0 || time.Now().Before(next.at))
	}), nil
}

func (r *run) nextRetry() (next *retry) {
	for _, other := range r.retries {
		if next == nil || other.at.Before(next.at) {
			next = other
		}
	}
	return next
}

func (r *run) lastSnooze() (last *retry) {
	for _, other := range r.retries {
		if other.isSnooze && (last == nil || other.at.After(last.at)) {
			last = other
		}
	}
	return last
}

// release frees the worker until the next retry is due, or else only moves the job to another worker.
func (r *run) release() error {
	body := fields{"reason": reasonStopping}
	r.mu.Lock()
	if next := cmp.Or(r.lastSnooze(), r.nextRetry()); next != nil && (next.isSnooze || r.heldBack == 0 && r.openWait == nil) {
		body = fields{"reason": next.reason, "delay_ms": millis(time.Until(next.at))}
	}
	var pause int64
	for _, other := range r.retries {
		if other.pausesQueue {
			pause = max(pause, millis(time.Until(other.at)), 1)
			body["pause_queue_ms"] = pause
		}
	}
	r.mu.Unlock()
	return r.sendRelease(body)
}
