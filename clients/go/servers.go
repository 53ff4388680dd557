package quorate

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	version = "0.8.0"
	// failureCooldown is how long a server that has failed is tried last.
	failureCooldown = 5 * time.Second
	// The timeout of a health check adapts between these bounds, because all servers may be distant.
	healthTimeoutMin, healthTimeoutMax = 500 * time.Millisecond, 4 * time.Second
)

var started = time.Now()

// uptime is a monotonic clock that fits into an atomic integer. It is never 0.
func uptime() time.Duration { return time.Since(started) + time.Hour }

type server struct {
	scheme, host, prefix string
	hostname             string
	respondedAt          atomic.Int64
	// role is that in its last response, and nil after a failure.
	role     atomic.Pointer[role]
	probe    atomic.Pointer[probe]
	failedAt time.Time // guarded by the list's mutex
}

// silence returns the time since the server's last response.
func (s *server) silence() time.Duration { return uptime() - time.Duration(s.respondedAt.Load()) }

// url returns the server's base URL. A token with a pin is never sent without TLS.
func (s *server) url(isPinned bool) string {
	if isPinned {
		return "https://" + s.host + s.prefix
	}
	return s.scheme + "://" + s.host + s.prefix
}

// A serverList decides which server gets the next request.
type serverList struct {
	all []*server

	mu        sync.Mutex
	preferred *server
	checkTook time.Duration
	search    leaderSearch
}

func parseServers(addresses string) (*serverList, error) {
	list := &serverList{}
	for _, address := range strings.FieldsFunc(addresses, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' }) {
		if !strings.Contains(address, "://") {
			address = "http://" + address
		}
		u, err := url.Parse(address)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil || u.RawQuery != "" {
			// The address may contain a password.
			return nil, fmt.Errorf("quorate: server address %d is invalid: expected a URL such as http://127.0.0.1:8770", len(list.all)+1)
		}
		prefix := strings.TrimRight(u.EscapedPath(), "/")
		list.all = append(list.all, &server{scheme: u.Scheme, host: u.Host, hostname: u.Hostname(), prefix: prefix})
	}
	if len(list.all) == 0 {
		return nil, errors.New("quorate: no server address: set Config.Addrs or QUEUE_ADDR")
	}
	list.preferred = list.all[0]
	return list, nil
}

func (l *serverList) String() string {
	hosts := make([]string, len(l.all))
	for i, s := range l.all {
		hosts[i] = s.host
	}
	return strings.Join(hosts, ", ")
}

// next returns the preferred server. If that has failed recently, it returns the one whose last failure is oldest.
func (l *serverList) next() *server {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.preferred.failedAt) < failureCooldown {
		for _, s := range l.all {
			if s.failedAt.Before(l.preferred.failedAt) {
				l.preferred = s
			}
		}
	}
	return l.preferred
}

func (l *serverList) succeed(s *server) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.failedAt = time.Time{}
}

// fail notes a failure, and reports whether another server is worth trying at once.
func (l *serverList) fail(s *server) bool {
	s.role.Store(nil)
	l.mu.Lock()
	s.failedAt = time.Now()
	l.mu.Unlock()
	return l.hasOther(s)
}

func (l *serverList) hasOther(than *server) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.all {
		if s != than && time.Since(s.failedAt) >= failureCooldown {
			return true
		}
	}
	return false
}

func (l *serverList) hasResponded() bool {
	for _, s := range l.all {
		if s.respondedAt.Load() != 0 {
			return true
		}
	}
	return false
}

func (l *serverList) healthTimeout() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(max(2*l.checkTook, healthTimeoutMin), healthTimeoutMax)
}

func (l *serverList) noteHealthCheck(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkTook = took
}
