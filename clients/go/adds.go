package quorate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// While this many requests with adds are in flight to a server, the next one fills. A larger one would delay small jobs.
const addsInFlightMax, addsPerRequestMax, addBytesMax = 3, 128, 256 << 10

// An addQueue combines the concurrent adds to one server. They share only single attempts, so each call keeps its own
// retries, deadline and error.
type addQueue struct {
	// stuckAfter is when a request no longer counts as in flight, because its connection may be dead.
	stuckAfter time.Duration

	mu      sync.Mutex
	waiting []*add
	senders int
}

// An add is one attempt to enqueue one job.
type add struct {
	ctx   context.Context
	token string
	job   []byte
	// batch is set when a sender has taken the add.
	batch *addBatch
	// done is closed when the remaining fields are set.
	done   chan struct{}
	result addResult
	sent   bool
	err    error
}

// An addBatch is a request in flight. The last of its callers cancels it.
type addBatch struct {
	size, callers int
	cancel        context.CancelFunc
}

// addResult is an item of a response to POST /work/add_batch.
type addResult struct {
	APIError
	ID        string `json:"work_id"`
	Duplicate bool
}

// combine sends a job with the next request. It reports whether a server may have received it.
func (c *Client) combine(ctx context.Context, s *server, token string, job []byte, out *addResult) (sent bool, err error) {
	a, isAlone := &add{ctx: ctx, token: token, job: job, done: make(chan struct{})}, len(job) > addBytesMax
	if !isAlone {
		q := c.adds[s]
		if q.push(a) {
			go c.sendWaiting(q, s)
		}
		select {
		case <-a.done:
		case <-ctx.Done():
			if isTaken, isLast := q.leave(a); !isLast {
				return isTaken, ctx.Err()
			}
			<-a.done
		}
		isAlone = a.batch.size > 1 && a.result.Code == "" && mayConcernOneJob(a.sent, a.err)
	}
	if isAlone {
		c.sendAdds(ctx, s, []*add{a})
	}
	*out = a.result
	return a.sent, a.err
}

// mayConcernOneJob reports whether the rejection of a whole request may be due to its size, or to one of its jobs.
func mayConcernOneJob(sent bool, err error) bool {
	e := rejection(err)
	return e.Applied == "no" && !e.Retryable && e.Code != "unauthorized" || errors.Is(err, errForeign) && !errors.Is(err, errBusyProxy) && !sent
}

// push reports whether the caller must start a sender.
func (q *addQueue) push(a *add) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting = append(q.waiting, a); q.senders == addsInFlightMax {
		return false
	}
	q.senders++
	return true
}

// leave gives up an add whose context has ended.
func (q *addQueue) leave(a *add) (isTaken, isLast bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if a.batch == nil {
		return false, false // No sender takes it now.
	}
	if a.batch.callers--; a.batch.callers == 0 {
		a.batch.cancel()
	}
	return true, a.batch.callers == 0
}

// take returns the adds of the next request, and its context. Without adds, the sender must end.
func (q *addQueue) take() (ctx context.Context, adds []*add) {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := &addBatch{}
	for size := 0; len(q.waiting) > 0 && len(adds) < addsPerRequestMax; q.waiting[0], q.waiting = nil, q.waiting[1:] {
		if a := q.waiting[0]; a.ctx.Err() == nil {
			if size += len(a.job); size > addBytesMax || len(adds) > 0 && a.token != adds[0].token {
				break
			}
			a.batch, adds = batch, append(adds, a)
		}
	}
	if len(adds) == 0 {
		q.senders--
		return nil, nil
	}
	if ctx = context.Background(); len(adds) == 1 {
		ctx = context.WithoutCancel(adds[0].ctx) // Config.Transport may read its values.
	}
	ctx, batch.cancel = context.WithCancel(ctx)
	batch.size, batch.callers = len(adds), len(adds)
	return ctx, adds
}

func (c *Client) sendWaiting(q *addQueue, s *server) {
	for ctx, adds := q.take(); len(adds) > 0; ctx, adds = q.take() {
		successor := time.AfterFunc(q.stuckAfter, func() { c.sendWaiting(q, s) })
		c.sendAdds(ctx, s, adds)
		adds[0].batch.cancel()
		for _, a := range adds {
			close(a.done)
		}
		if !successor.Stop() {
			return
		}
	}
}

// sendAdds makes one request, and sets the outcome of each add.
func (c *Client) sendAdds(ctx context.Context, s *server, adds []*add) {
	body := []byte(`{"atomic":false,"items":[`)
	for _, a := range adds {
		body = append(append(body, a.job...), ',')
	}
	var response struct{ Items []addResult }
	body = slices.Concat(body[:len(body)-1], []byte("]}"))
	sent, err := c.exchange(ctx, s, adds[0].token, post("/work/add_batch", nil), body, &response)
	if err == nil && len(response.Items) != len(adds) {
		message := fmt.Sprintf("the response has %d items instead of %d", len(response.Items), len(adds))
		err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, &APIError{Code: "invalid_response", Message: message, Applied: "unknown"})
	}
	for i, a := range adds {
		if a.sent, a.err = sent, err; err != nil && len(adds) == 1 {
			a.err = atItem(err, 0, 1)
		} else if err == nil {
			if a.result = response.Items[i]; a.result.Code != "" {
				a.err = atItem(&a.result.APIError, -i, 1)
			}
		}
	}
}
