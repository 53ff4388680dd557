package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// settleTime is how long a handler's other goroutines get for their next calls before the job is released.
const settleTime = 10 * time.Millisecond

var errNoJob = errors.New("quorate: this call needs the context of a running job")

// A run is the state of a workflow during one call of its handler. It keeps four invariants:
//
//   - A step or a wait begins, and the job ends, only if the server allows it.
//   - An outcome is saved, or the attempt is marked as unsaved, before the handler gets it. A deferredValue is the exception.
//   - The job is released only while no call is working.
//   - Any error other than a saved outcome ends the run, because a replay wouldn't repeat it.
type run struct {
	*attempt
	// hasSaved means that earlier runs may have made calls.
	hasSaved bool

	// turn is held for each request that changes the job, and guards the store. Lock it before mu.
	turn sync.Mutex
	store
	// isCaughtUp means that the run has repeated all calls that the server requires.
	isCaughtUp atomic.Bool
	// proceeds has an element for each request to proceed that is under way outside the turn.
	proceeds chan struct{}

	mu sync.Mutex
	// changed is closed at the next update.
	changed chan struct{}
	isUsed  bool
	calls   []*call
	// pending counts the calls without an outcome, and working those of them that aren't waiting.
	pending, working int
	activeAt         time.Time
	// retries has the steps that are in a backoff, and heldBack counts those that a shutdown holds back.
	retries  []*retry
	heldBack int
	openWait *call
	// heldCalls counts the working calls that the server holds until other goroutines have caught up.
	heldCalls int
	// delivered counts the outcomes so far, and alarms those that were errors or the ends of waits.
	delivered, alarms int
	hasCheckpoint     bool
	// hasEnded means that the handler has returned or restarts. Its waits and backoffs are then abandoned.
	hasEnded bool
	// restart has the state with which the job restarts once the handler has returned.
	restart json.RawMessage
	// err has ended the run.
	err error
}

// A call is a step or a wait of the handler. The two kinds have separate names.
type call struct {
	*run
	kind, name string
	hasFailed  bool
	// isMisused means that the step has made a call itself. Its outcome isn't saved.
	isMisused bool
	// These are the run's counts at the time of the call.
	deliveredBefore, alarmsBefore int
}

type retry struct {
	at     time.Time
	reason string
	// isSnooze means that the time isn't saved, so the job must not resume earlier.
	isSnooze bool
	// pausesQueue means that the job's queue is paused until the same time.
	pausesQueue bool
}

type stepKey struct{}

// runOf returns the run of a handler's context, with its history loaded.
func runOf(ctx context.Context) (*run, error) {
	a, _ := ctx.Value(attemptKey{}).(*attempt)
	if a == nil {
		return nil, errNoJob
	}
	r := a.workflow
	r.update(func() { r.isUsed = true })
	return r, r.load()
}

// enter returns the run unless it has ended, or the context is that of a step.
func enter(ctx context.Context, what string) (*run, error) {
	r, err := runOf(ctx)
	if err != nil {
		return nil, err
	}
	if step, _ := ctx.Value(stepKey{}).(*call); step != nil && step.run == r {
		r.update(func() { step.isMisused = true })
		return nil, r.abort(refusef("%s is inside the step %s, which a replay skips: move it into the handler", what, step.name))
	}
	if isInsideStep() {
		return nil, r.abort(refusef("%s is inside a step, which a replay skips: move it into the handler", what))
	}
	return r, r.check()
}

const callNameRule = "1 to 256 bytes of UTF-8, without control characters"

func isCallName(name string) bool {
	return name != "" && name == cut(name, 256) && keyPattern.MatchString(name)
}

// begin registers a call, which counts as working. Unless it returns an error, the caller must defer finish.
func begin(ctx context.Context, kind, name string) (*call, error) {
	r, err := enter(ctx, name)
	if err != nil {
		return nil, err
	}
	c := &call{run: r, kind: kind, name: name}
	r.update(func() {
		switch {
		case r.hasEnded:
			err = ErrSuspended
		case !isCallName(name):
			err = refusef("the name %q must have %s", name, callNameRule)
		case slices.ContainsFunc(r.calls, func(other *call) bool { return other.kind == kind && other.name == name }):
			err = refusef("the name %s is used twice: in a loop, put a counter into it", name)
		case r.hasCheckpoint:
			err = errMixed
		case kind == "wait" && r.openWait != nil:
			err = refusef("the job waits for %s and %s at once: wait in turn, or use Receive with several topics", r.openWait.name, name)
		default:
			c.deliveredBefore, c.alarmsBefore = r.delivered, r.alarms
			r.calls, r.pending, r.working, r.activeAt = append(r.calls, c), r.pending+1, r.working+1, time.Now()
			if kind == "wait" {
				r.openWait = c
			}
		}
	})
	if err != nil && err != ErrSuspended {
		err = r.abort(err)
	}
	return c, err
}

// fail marks the call's outcome as a failure, and returns err.
func (c *call) fail(err error) error {
	time.Sleep(settleTime) // The calls that other goroutines make meanwhile aren't reactions to this failure.
	c.update(func() { c.hasFailed = true })
	return err
}

// finish notes that the handler gets the call's outcome now.
func (c *call) finish() {
	c.update(func() {
		c.pending, c.working, c.delivered, c.activeAt = c.pending-1, c.working-1, c.delivered+1, time.Now()
		if c.hasFailed || c.kind == "wait" {
			c.alarms++
		}
		if c.openWait == c {
			c.openWait = nil
		}
	})
}

// idle lets the job be released until the returned function is called.
func (c *call) idle() (resume func()) {
	c.update(func() { c.working-- })
	return func() { c.update(func() { c.working++ }) }
}

// busy prevents a release or a stop of the job until the returned function is called.
func (r *run) busy() (done func()) {
	r.update(func() { r.working++ })
	return func() { r.update(func() { r.working, r.activeAt = r.working-1, time.Now() }) }
}

// update changes the state, and wakes the goroutines in until.
func (r *run) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// holds evaluates a condition on the state.
func (r *run) holds(condition func() bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return condition()
}

func (r *run) isOver() bool { return r.hasEnded }
func (r *run) isIdle() bool { return r.working == 0 }

// until waits for a condition, the timeout, or the end of the run.
func (r *run) until(timeout time.Duration, condition func() bool) {
	ctx, cancel := context.WithTimeout(r.ctx, timeout)
	defer cancel()
	r.await(ctx.Done(), func() bool { return r.hasEnded || r.err != nil || condition != nil && condition() })
}

func (r *run) await(stop <-chan struct{}, condition func() bool) {
	for {
		r.mu.Lock()
		if r.changed == nil {
			r.changed = make(chan struct{})
		}
		changed, isMet := r.changed, condition()
		r.mu.Unlock()
		if isMet {
			return
		}
		select {
		case <-changed:
		case <-stop:
			return
		}
	}
}

// abort ends the run. It returns the first error that has done so, which all later calls return.
func (r *run) abort(err error) error {
	r.update(func() {
		if r.err == nil {
			r.err = err
		}
		err = r.err
	})
	return err
}

// interruption returns the reason why the handler must stop, if there is one.
func (r *run) interruption() error {
	// The timer of a step's context may fire just before that of the handler's.
	if deadline, ok := r.ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-r.ctx.Done()
	}
	if cause := cmp.Or(context.Cause(r.held), context.Cause(r.ctx)); cause != nil {
		return r.abort(cause)
	}
	return nil
}

// check returns an error unless the run may continue.
func (r *run) check() error {
	if err := r.interruption(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// isDraining reports whether the job should move to another worker at its next call.
func (r *run) isDraining() bool {
	return (r.pool.claiming.Err() != nil || r.pool.leases.isDrained.Load()) && r.job.MaxAttempts > 1
}

// end lets all steps finish and save. It returns the attempt's error: whatever has ended the run, or else the handler's.
func (r *run) end(err error) error {
	r.update(func() { r.hasEnded = true })
	// A deploy may have made the handler return before its first call.
	if !r.holds(func() bool { return r.isUsed }) && (err != nil || !r.hasSaved) {
		return err
	}
	r.await(nil, func() bool { return r.pending == 0 })
	_ = r.inTurn(func() error {
		if r.holds(func() bool { return r.err == nil && (err == nil || r.restart != nil) }) {
			if err := r.proceedToEnd(); err != nil {
				return err
			}
		}
		if r.holds(func() bool { return r.restart != nil }) {
			return r.sendRestart()
		}
		for {
			// A release with unsaved outcomes would fail the job.
			if flushErr := r.flush(true); flushErr != nil || !r.hasUnsaved() || !verdictOf(err).snooze || !sleep(r.ctx, retryDelay) {
				return flushErr
			}
		}
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return r.err
	}
	return err
}

// forgettable returns the failed steps and children that an operator's retry may run again, because the handler
// can't have acted on their failure.
func (r *run) forgettable(err error) (names []string) {
	history := r.history.Load()
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.calls) == 0 {
		return nil
	}
	position := func(key [2]string) int {
		if i := slices.Index(history.Order, key); i >= 0 {
			return i
		}
		return math.MaxInt
	}
	// An earlier run may have got further than this one, and handled the error.
	known, furthest := slices.Clone(history.Order), 0
	for _, name := range slices.AppendSeq(slices.Clone(history.Started), maps.Keys(history.Errors)) {
		known = append(known, [2]string{"step", name})
	}
	for name, wait := range history.Waits {
		if wait.Children != nil {
			known = append(known, [2]string{"wait", name})
		}
	}
	for _, key := range known {
		if !slices.ContainsFunc(r.calls, func(c *call) bool { return c.kind == key[0] && c.name == key[1] }) {
			furthest = max(furthest, position(key))
		}
	}
	last := r.calls[len(r.calls)-1]
	for _, c := range r.calls {
		// A step that other values have overtaken may have lost a race, unless the handler returns its error.
		if c.hasFailed && c.alarmsBefore == last.alarmsBefore && position([2]string{c.kind, c.name}) >= furthest &&
			(c.deliveredBefore == last.deliveredBefore || hasStepError(err, c.name)) {
			names = append(names, c.name)
		}
	}
	return names
}

// hasStepError reports whether any error in the tree of err is that of this step.
func hasStepError(err error, name string) bool {
	switch err := err.(type) {
	case *StepError:
		return err.Step == name
	case interface{ Unwrap() error }:
		return hasStepError(err.Unwrap(), name)
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(err.Unwrap(), func(inner error) bool { return hasStepError(inner, name) })
	}
	return false
}
