package quorate

import (
	"context"
	"errors"
	"net/http"
	"time"
)

const (
	// A silent server is asked for its health after healthCheckAfter, and then once per healthCheckInterval.
	healthCheckAfter, healthCheckInterval = 300 * time.Millisecond, time.Second
	// leaderCheckInterval is how often a follower is asked who leads, while the leader is silent.
	leaderCheckInterval = 50 * time.Millisecond
)

// A probe is a health check. All calls that wait for its server share it.
type probe struct {
	begun time.Duration
	// done is closed when hasFailed is set.
	done      chan struct{}
	hasFailed bool
}

// probe returns the server's running health check, or starts one. Its response also refreshes the server's role.
func (c *Client) probe(s *server) *probe {
	p := &probe{begun: uptime(), done: make(chan struct{})}
	for !s.probe.CompareAndSwap(nil, p) {
		if running := s.probe.Load(); running != nil {
			return running
		}
	}
	go func() {
		ctx, cancel := context.WithTimeout(c.resolver.ctx, c.servers.healthTimeout())
		defer cancel()
		_, _, err := c.roundTrip(ctx, s, c.access.token(), request{method: http.MethodGet, path: "/health"}, nil)
		// The copy of the client that has started the check may be closed by now.
		if c.resolver.ctx.Err() == nil {
			p.hasFailed = err != nil
			c.servers.noteHealthCheck(uptime() - p.begun)
		}
		s.probe.Store(nil)
		close(p.done)
	}()
	return p
}

// failsProbe reports whether a server fails a health check, and responds to nothing else meanwhile.
func (c *Client) failsProbe(ctx context.Context, s *server) bool {
	p := c.probe(s)
	select {
	case <-p.done:
		return p.hasFailed && time.Duration(s.respondedAt.Load()) < p.begun
	case <-ctx.Done():
		return false
	}
}

// watch abandons a request if its server hangs, and another server may not.
func (c *Client) watch(ctx context.Context, s *server, abandon context.CancelCauseFunc) {
	for silence := healthCheckAfter; ctx.Err() == nil; silence = healthCheckInterval {
		if s.silence() >= silence && c.servers.hasOther(s) && c.failsProbe(ctx, s) {
			abandon(errors.New("the server stopped responding"))
		}
		sleep(ctx, healthCheckInterval)
	}
}

// watchLeader abandons a request when the follower names another leader. One that is cut off still passes health checks.
func (c *Client) watchLeader(ctx context.Context, follower *server, leader string, abandon context.CancelCauseFunc) {
	for begun := time.Now(); ctx.Err() == nil; {
		if follower.silence() >= leaderCheckInterval && c.failsProbe(ctx, follower) {
			c.servers.fail(follower)
			return
		}
		if now := follower.role.Load(); now != nil && now.leader != leader {
			abandon(errors.New("the leader has changed"))
		}
		sleep(ctx, max(leaderCheckInterval, time.Since(begun)/8))
	}
}
