package quorate

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// firstRenewalMax bounds the time until a job shows as running.
	firstRenewalMax    = time.Second
	renewalIntervalMax = 10 * time.Second
	renewalTimeoutMin  = 2 * time.Second
	// listenPause is shorter than the half second after which the servers consider a silent worker dead.
	listenPause = 100 * time.Millisecond
)

// A leaseTable renews a worker's leases, and tells their attempts when they are lost.
type leaseTable struct {
	client *Client
	worker string
	wake   chan struct{}
	// isDrained is set after `queue drain`. The servers then give the worker no jobs.
	isDrained atomic.Bool

	mu     sync.Mutex
	leases map[int64]*lease
	wakeAt time.Time
}

type lease struct {
	ID    string `json:"work_id"`
	Token int64  `json:"token"`

	length                time.Duration
	heldAt, dueAt, endsAt time.Time
	// deadline is when the job's timeout stops its handler, or zero.
	deadline time.Time
	expiry   *time.Timer
	lose     func(cause error)
	// isCancelled means that the job is cancelled. Its lease holds back the jobs behind it until the handler has stopped.
	isCancelled bool
}

// interval is the time between renewals. Two of three may fail.
func (l *lease) interval() time.Duration { return min(l.length/3, renewalIntervalMax) }

// timeLeft is the time until the lease counts as lost. That is a little early, so the handler can stop in time.
func (l *lease) timeLeft() time.Duration {
	early := l.endsAt.Add(-min(l.length/20, 500*time.Millisecond))
	if !l.deadline.IsZero() && l.deadline.Before(early) {
		return time.Until(l.endsAt) // The handler is stopped by then, and may still have an outcome to save.
	}
	return time.Until(early)
}

func newLeaseTable(client *Client, worker string) *leaseTable {
	return &leaseTable{client: client, worker: worker, wake: make(chan struct{}, 1), leases: map[int64]*lease{}}
}

// hold renews a lease until drop. If the lease is lost first, it calls lose.
func (t *leaseTable) hold(g *grant, deadline time.Time, lose func(cause error)) {
	now := time.Now()
	l := &lease{ID: g.ID, Token: g.Token, length: fromMillis(g.Lease), heldAt: now, endsAt: now.Add(fromMillis(g.LeaseLeft)), lose: lose}
	l.deadline, l.dueAt = deadline, now.Add(min(fromMillis(g.LeaseLeft)/3, firstRenewalMax))
	t.mu.Lock()
	defer t.mu.Unlock()
	l.expiry = time.AfterFunc(l.timeLeft(), func() { t.end(l.Token, errLeaseExpired) })
	t.leases[l.Token] = l
	t.wakeBy(l.dueAt)
}

func (t *leaseTable) drop(token int64) { t.end(token, nil) }

func (t *leaseTable) end(token int64, cause error) {
	t.mu.Lock()
	l := t.leases[token]
	delete(t.leases, token)
	t.mu.Unlock()
	if l != nil {
		l.expiry.Stop()
		if cause != nil {
			l.lose(cause)
		}
	}
}

// cancel tells an attempt that its job is cancelled, and keeps renewing its lease until drop.
func (t *leaseTable) cancel(token int64) {
	t.mu.Lock()
	l := t.leases[token]
	isNews := l != nil && !l.isCancelled
	if isNews {
		l.isCancelled = true
		l.expiry.Stop()
	}
	t.mu.Unlock()
	if isNews {
		l.lose(ErrCancelled)
	}
}

func (t *leaseTable) wakeBy(at time.Time) {
	if at.Before(t.wakeAt) {
		t.wakeAt = at
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// renew sends the heartbeats that are due. A slow heartbeat doesn't delay the next one.
func (t *leaseTable) renew(ctx context.Context) {
	var beats sync.WaitGroup
	defer beats.Wait()
	for ctx.Err() == nil {
		due, wakeAt := t.takeDue()
		for page := range slices.Chunk(due, batchItemsMax) {
			beats.Go(func() {
				t.renewNow(ctx, page)
			})
		}
		select {
		case <-time.After(time.Until(wakeAt)):
		case <-t.wake:
		case <-ctx.Done():
		}
	}
}

// takeDue returns the leases to renew now, and the time of the next renewal.
func (t *leaseTable) takeDue() (due []*lease, next time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now, isAnyDue := time.Now(), false
	for _, l := range t.leases {
		isAnyDue = isAnyDue || !l.dueAt.After(now)
	}
	next = now.Add(time.Hour)
	for _, l := range t.leases {
		if isAnyDue && l.dueAt.Sub(now) <= min(l.interval(), firstRenewalMax)/2 {
			due, l.dueAt = append(due, l), now.Add(l.interval())
		}
		if l.dueAt.Before(next) {
			next = l.dueAt
		}
	}
	t.wakeAt = next
	return due, next
}

func (t *leaseTable) renewNow(ctx context.Context, leases []*lease) {
	shortest := renewalIntervalMax
	for _, l := range leases {
		shortest = min(shortest, l.interval())
	}
	ctx, cancel := context.WithTimeout(ctx, max(shortest/2, renewalTimeoutMin))
	defer cancel()
	if _, err := t.beat(ctx, func() []*lease { return leases }, 0); err != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		retryAt := time.Now().Add(min(retryDelay, shortest/4))
		for _, l := range leases {
			if retryAt.Before(l.dueAt) {
				l.dueAt = retryAt
			}
		}
		t.wakeBy(retryAt)
	}
}

// listen keeps a waiting heartbeat open. It brings news of cancelled jobs at once, and if the process dies, the
// closed connection makes the servers requeue its jobs.
func (t *leaseTable) listen(ctx context.Context) {
	for ctx.Err() == nil {
		begun := time.Now()
		switch hasNews, err := t.beat(ctx, t.longLeases, longPoll); {
		case err != nil && !isTransient(err), rejection(err).Code == "unauthorized":
			sleep(ctx, time.Second)
		case !hasNews && time.Since(begun) < longPoll/2:
			sleep(ctx, listenPause)
		}
	}
}

// longLeases returns the leases for a waiting heartbeat. A short job would probably end first, and the poll with it.
// A cancelled job would end the poll at once.
func (t *leaseTable) longLeases() []*lease {
	t.mu.Lock()
	defer t.mu.Unlock()
	leases := []*lease{}
	for _, l := range t.leases {
		if !l.isCancelled && time.Since(l.heldAt) > listenPause && len(leases) < batchItemsMax {
			leases = append(leases, l)
		}
	}
	return leases
}

// beat sends a heartbeat and applies its response. It reports whether a lease was lost while it waited. Each attempt
// lists the leases again, because any of them may have been lost since the last one.
func (t *leaseTable) beat(ctx context.Context, leases func() []*lease, wait time.Duration) (bool, error) {
	type status struct {
		Token  int64
		Status string
		Left   int64 `json:"lease_expires_in_ms"`
	}
	var response struct {
		Items, Lost []status
		Drain       bool
	}
	body := func() any { return fields{"node_id": t.worker, "items": leases(), "wait_ms": wait.Milliseconds()} }
	req := post("/work/heartbeat", body())
	req.wait, req.refresh = wait, body
	askedAt := time.Now()
	if err := t.client.call(ctx, req, &response); err != nil {
		return false, err
	}
	t.isDrained.Store(response.Drain)
	for _, item := range slices.Concat(response.Items, response.Lost) {
		switch item.Status {
		case "extended":
			t.extend(item.Token, askedAt.Add(fromMillis(item.Left)))
		case "cancel_requested":
			t.cancel(item.Token)
		case "lost":
			t.end(item.Token, ErrLeaseLost)
		}
	}
	return len(response.Lost) > 0, nil
}

func (t *leaseTable) extend(token int64, until time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.leases[token]; l != nil && !l.isCancelled && until.After(l.endsAt) {
		l.endsAt = until
		l.expiry.Reset(l.timeLeft())
	}
}
