package quorate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// While this many requests with adds are in flight to a server, the next one fills. A full one leaves at once, so that no
// caller waits behind the jobs of others. A larger one would delay small jobs.
const addsInFlightMax, addsPerRequestMax, addBytesMax = 3, 128, 256 << 10

// An addQueue combines the concurrent adds to one server. They share only single attempts, so each call keeps its own
// retries, deadline and error.
type addQueue struct {
	// stuckAfter is when a request no longer counts as in flight, because its connection may be dead.
	stuckAfter time.Duration

	mu sync.Mutex
	// waiting is the next request, and bytes the size of its jobs.
	waiting        []*add
	bytes, senders int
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
	adds    []*add
	callers int
	ctx     context.Context
	cancel  context.CancelFunc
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
		full, needsSender := q.push(a)
		if full != nil {
			go c.sendBatch(s, full)
		}
		if needsSender {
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
		isAlone = len(a.batch.adds) > 1 && a.result.Code == "" && mayConcernOneJob(a.sent, a.err)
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

// push puts an add into the next request. If it doesn't fit, push returns the earlier adds, which the caller must send.
func (q *addQueue) push(a *add) (full *addBatch, needsSender bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if n := len(q.waiting); n == addsPerRequestMax || q.bytes+len(a.job) > addBytesMax || n > 0 && q.waiting[0].token != a.token {
		full = q.seal()
	}
	q.waiting, q.bytes = append(q.waiting, a), q.bytes+len(a.job)
	if needsSender = q.senders < addsInFlightMax; needsSender {
		q.senders++
	}
	return full, needsSender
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

// take returns the next request. Without one, the sender must end.
func (q *addQueue) take() *addBatch {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := q.seal()
	if batch == nil {
		q.senders--
	}
	return batch
}

// seal turns the waiting adds into a request, unless all their callers have left.
func (q *addQueue) seal() *addBatch {
	adds := slices.DeleteFunc(q.waiting, func(a *add) bool { return a.ctx.Err() != nil })
	if q.waiting, q.bytes = nil, 0; len(adds) == 0 {
		return nil
	}
	batch, ctx := &addBatch{adds: adds, callers: len(adds)}, context.Background()
	if len(adds) == 1 {
		ctx = context.WithoutCancel(adds[0].ctx) // Config.Transport may read its values.
	}
	batch.ctx, batch.cancel = context.WithCancel(ctx)
	for _, a := range adds {
		a.batch = batch
	}
	return batch
}

func (c *Client) sendWaiting(q *addQueue, s *server) {
	for batch := q.take(); batch != nil; batch = q.take() {
		successor := time.AfterFunc(q.stuckAfter, func() { c.sendWaiting(q, s) })
		if c.sendBatch(s, batch); !successor.Stop() {
			return
		}
	}
}

func (c *Client) sendBatch(s *server, batch *addBatch) {
	c.sendAdds(batch.ctx, s, batch.adds)
	batch.cancel()
	for _, a := range batch.adds {
		close(a.done)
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
