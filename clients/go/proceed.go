package quorate

import (
	"cmp"
	"context"
	"maps"
	"time"
)

const (
	// quietTime is how long a held call waits for other goroutines to make the missed calls, before it stops the job.
	quietTime = time.Second
	// concurrentProceedsMax limits the connections that a run's parallel steps use.
	concurrentProceedsMax = 16
)

// A proceedResponse is the server's decision on whether a run has kept to the path of the job's earlier runs.
type proceedResponse struct {
	// Status is "allowed", "held" or "stopped".
	Status   string
	CaughtUp bool `json:"caught_up"`
	Reason   string
}

func (p proceedResponse) isAllowed() bool { return p.Status == "allowed" }

// proceedToStep returns when the server has recorded the step as started, so the caller must run it.
func (c *call) proceedToStep(attempts int) error {
	return c.proceed(fields{"step": c.name, "max_attempts": attempts}, c.admit)
}

// proceedToWait returns when the run may begin a wait or a set of children.
func (c *call) proceedToWait() error {
	if _, hasBegun := c.history.Load().Waits[c.name]; hasBegun || c.isCaughtUp.Load() {
		return nil
	}
	return c.proceed(fields{"wait": c.name}, c.check)
}

// proceed asks until the server allows the call, or the run ends. It calls admit before each request.
func (c *call) proceed(target fields, admit func() error) error {
	for {
		if err := admit(); err != nil {
			return err
		}
		var progress int
		c.update(func() { progress = c.progress() })
		response, err := c.askKeepingLease(target)
		if err == nil && !response.isAllowed() {
			response, err = c.hold(target, response, progress)
		}
		if err != nil || response.isAllowed() {
			return err
		}
	}
}

// progress grows whenever a call begins or ends.
func (r *run) progress() int { return len(r.calls) + r.delivered }

// askKeepingLease asks without stopping the job, because other goroutines may still make calls.
func (c *call) askKeepingLease(target fields) (response proceedResponse, err error) {
	isConcurrent := false
	err = c.inTurn(func() (err error) {
		// Earlier requests list all calls so far, and the first response usually makes that needless for the others.
		isConcurrent = c.isCaughtUp.Load() && c.deferred == nil
		if err = c.check(); err == nil && !isConcurrent {
			response, err = c.sendProceedWithValue(target)
		}
		return err
	})
	if err != nil || !isConcurrent {
		return response, err
	}

	c.proceeds <- struct{}{}
	defer func() { <-c.proceeds }()
	if err = c.check(); err == nil {
		response, err = c.sendProceed(target, fields{"keep_lease": true})
	}
	if err != nil {
		return response, c.abort(err)
	}
	return response, nil
}

// hold waits until the run makes progress. If it makes none, hold lets the server stop the job. A held call counts as
// working, so that another goroutine's wait doesn't suspend the job and hide it.
func (c *call) hold(target fields, held proceedResponse, progress int) (response proceedResponse, err error) {
	c.update(func() { c.heldCalls++ })
	defer c.update(func() { c.heldCalls-- })
	hasProgressed := func() bool { return c.progress() != progress }
	isStuck := func() bool { return c.working == c.heldCalls && time.Since(c.activeAt) >= quietTime }

	for err == nil && !response.isAllowed() {
		c.until(quietTime/10, hasProgressed)
		if c.holds(c.isOver) {
			return held, cmp.Or(c.check(), ErrSuspended)
		}
		if c.holds(hasProgressed) {
			return held, nil
		}
		err = c.inTurn(func() (err error) {
			if err = cmp.Or(c.check(), c.flush(false)); err == nil && !c.hasUnsaved() && c.holds(isStuck) {
				response, err = c.askToStop(target, held)
			}
			return err
		})
	}
	return response, err
}

// proceedToEnd returns when the job may complete or restart. It needs the turn.
func (r *run) proceedToEnd() (err error) {
	history := r.history.Load()
	if history == nil {
		history, err = r.readHistory()
	}
	if err != nil || !history.hasCalls() || r.isCaughtUp.Load() {
		return err
	}

	for {
		if err := cmp.Or(context.Cause(r.held), r.flush(true)); err != nil {
			return err
		}
		response, err := r.sendProceed(nil, fields{"keep_lease": true})
		if err == nil && !response.isAllowed() && !r.hasUnsaved() {
			response, err = r.askToStop(nil, response)
		}
		if err != nil || response.isAllowed() {
			return err
		}
		if !sleep(r.ctx, retryDelay) {
			return r.check()
		}
	}
}

// askToStop repeats a held request without keeping the lease. It needs the turn, so that no step starts meanwhile.
func (r *run) askToStop(target fields, held proceedResponse) (response proceedResponse, err error) {
	r.isReleasing.Store(true)
	defer r.isReleasing.Store(false)
	response, err = r.sendProceed(target, nil)
	if err == ErrSuspended && response.Status == "" {
		r.warnOfStop(held.Reason) // A heartbeat has overtaken the response.
	}
	r.update(func() { r.activeAt = time.Now() })
	return response, err
}

// sendProceedWithValue keeps the lease, and also saves the deferred value, if there is one. It needs the turn.
func (r *run) sendProceedWithValue(target fields) (proceedResponse, error) {
	if value := r.deferred; value != nil {
		response, err := r.sendProceed(target, fields{"keep_lease": true, "save": value})
		if !isFull(err) {
			r.takeDeferred()
			return response, err
		}
		if err := r.flush(false); err != nil {
			return response, err
		}
	}
	return r.sendProceed(target, fields{"keep_lease": true})
}

// sendProceed sends one request. If the server stops the job, it returns ErrSuspended.
func (r *run) sendProceed(target, options fields) (response proceedResponse, err error) {
	body := r.describePath()
	maps.Copy(body, target)
	maps.Copy(body, options)
	if err := r.repeat(r.post("proceed", body), &response); err != nil {
		return proceedResponse{}, err
	}

	if response.CaughtUp {
		r.isCaughtUp.Store(true)
	}
	if response.Status == "stopped" {
		r.warnOfStop(response.Reason)
		return response, r.suspend()
	}
	return response, nil
}

// describePath returns the fields from which the server finds the calls that the run has missed.
func (r *run) describePath() fields {
	if r.isCaughtUp.Load() {
		return fields{"caught_up": true}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	called := make([][2]string, len(r.calls))
	for i, c := range r.calls {
		called[i] = [2]string{c.kind, c.name}
	}
	body := fields{"called": called}
	if changed := r.pool.handlers[r.job.Type].changed; len(changed) > 0 {
		body["changed"] = changed
	}
	return body
}

func (r *run) warnOfStop(reason string) { r.log().Warn("the job is stopped", "reason", reason) }
