package quorate

import (
	"encoding/json"
	"slices"
	"time"
)

const (
	// deferTime limits both how long a step may have run if its save is deferred, and for how long that is deferred.
	deferTime        = 20 * time.Millisecond
	deferredBytesMax = 256 << 10
)

// A deferredValue is a step's value that the handler has got before its save. The request that starts the next step
// saves it, so that a sequence of quick steps needs one request per step.
type deferredValue struct {
	Step  string          `json:"step"`
	Value json.RawMessage `json:"value"`
}

// saveValue stores a step's value. It defers the save if a crash would only repeat a quick step that may be repeated.
func (c *call) saveValue(data json.RawMessage, attempts int, ranFor time.Duration) error {
	history := c.history.Load()
	_, hasFailedBefore := history.Errors[c.name]
	isFirstRun := !hasFailedBefore && !slices.Contains(history.Started, c.name)
	mayDefer := isFirstRun && attempts > 1 && ranFor < deferTime && len(data) <= deferredBytesMax

	return c.inTurn(func() error {
		if mayDefer && c.deferred == nil && !c.hasUnsaved() && c.holds(func() bool { return c.pending == 1 }) {
			c.deferred = &deferredValue{c.name, data}
			c.deferredTimer = time.AfterFunc(deferTime, c.saveDeferred)
			return nil
		}
		c.enqueue(fields{"step": c.name, "value": data})
		return c.flush(false)
	})
}

// saveDeferred saves the deferred value, because no request has carried it in time.
func (r *run) saveDeferred() {
	_ = r.inTurn(func() error {
		if r.deferred == nil {
			return nil
		}
		return r.flush(false)
	})
}

// takeDeferred returns the deferred value, or nil. The caller is then responsible for its save.
func (r *run) takeDeferred() *deferredValue {
	value := r.deferred
	if value != nil {
		r.deferred = nil
		r.deferredTimer.Stop()
	}
	return value
}

// enqueueDeferred makes the deferred value the next outcome to save.
func (r *run) enqueueDeferred() {
	if value := r.takeDeferred(); value != nil {
		r.enqueue(fields{"step": value.Step, "value": value.Value})
	}
}
