package quorate

import (
	"context"
	"net/http"
	"regexp"
	"time"
)

const (
	// searchAfterWrites is how many writes go through a follower before a search. A short program would gain nothing.
	searchAfterWrites = 16
	// The pause between two searches for the same leader doubles between these bounds.
	searchPauseMin, searchPauseMax = 5 * time.Second, 10 * time.Minute
	// askTimeout is how long a server may take to say who leads. A more distant leader isn't called directly.
	askTimeout = 100 * time.Millisecond
	// directTimeMin is the time that a call needs to return from a silent leader to the follower.
	directTimeMin = 2 * time.Second
)

// jobWrite matches the calls that go straight to the leader. A follower carries all others through a failover.
var jobWrite = regexp.MustCompile(`^/work/(add|claim|complete|fail)(_batch)?$`)

// A role is a server's cluster, the leader that it names, and whether that is the server itself.
type role struct {
	cluster, leader string
	leads           bool
}

// roleOf returns nil if the response's server knows no leader, is unavailable, or refuses this client.
func roleOf(response *http.Response) *role {
	cluster, leader, status := response.Header.Get("X-Queue-Cluster"), response.Header.Get("X-Queue-Leader"), response.StatusCode
	if cluster == "" || leader == "" || status >= 500 || status == 401 || status == 403 || status == 429 {
		return nil
	}
	return &role{cluster, leader, response.Header.Get("X-Queue-Node") == leader}
}

// A leaderSearch limits how often a client asks its servers who leads.
type leaderSearch struct {
	leader string
	writes int
	pause  time.Duration
	at     time.Time
}

// countWrite counts a write that a follower forwards to this leader, and reports whether to search now.
func (s *leaderSearch) countWrite(leader string) bool {
	if leader != s.leader {
		*s = leaderSearch{leader: leader}
	}
	if s.writes++; s.writes < searchAfterWrites || time.Since(s.at) < s.pause {
		return false
	}
	s.writes, s.at, s.pause = 0, time.Now(), min(max(2*s.pause, searchPauseMin), searchPauseMax)
	return true
}

// leaderOf returns the server to which a follower would forward a write, and its name. It searches in the background.
func (c *Client) leaderOf(follower *server) (*server, string) {
	own, l := follower.role.Load(), c.servers
	if own == nil || own.leads {
		return nil, ""
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	isUsable := func(s *server) bool { return s != follower && time.Since(s.failedAt) >= failureCooldown }
	for _, s := range l.all {
		if other := s.role.Load(); isUsable(s) && other != nil && *other == (role{own.cluster, own.leader, true}) {
			return s, own.leader
		}
	}
	if l.search.countWrite(own.leader) {
		for _, s := range l.all {
			if isUsable(s) {
				go c.askRole(s)
			}
		}
	}
	return nil, ""
}

// askRole refreshes a server's role. /ready fails at a leader that is shutting down.
func (c *Client) askRole(s *server) {
	ctx, cancel := context.WithTimeout(c.resolver.ctx, askTimeout)
	defer cancel()
	_, _, _ = c.roundTrip(ctx, s, c.access.token(), request{method: http.MethodGet, path: "/ready"}, nil)
}
