package quorate

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	lookupTimeout = 30 * time.Second
	// lookupInterval is the least time between two lookups of a name.
	lookupInterval = time.Second
	dialTimeout    = 10 * time.Second
	// fallbackTimeout is the dial timeout of an address if the name has further addresses.
	fallbackTimeout = time.Second
)

// A resolver dials the last known addresses of a name, and refreshes them in the background. So a failover never
// waits for DNS.
type resolver struct {
	lookupHost func(ctx context.Context, host string) ([]string, error)
	ctx        context.Context
	cancel     context.CancelFunc
	lookups    sync.WaitGroup

	mu    sync.Mutex
	names map[string]*name
}

type name struct {
	addresses []string
	err       error
	askedAt   time.Time
	// lookup is closed when the running lookup ends. It is nil if none runs.
	lookup chan struct{}
}

// newResolver returns a resolver that begins with the addresses of an earlier one, which may be nil.
func newResolver(servers *serverList, earlier *resolver) *resolver {
	r := &resolver{lookupHost: net.DefaultResolver.LookupHost, names: map[string]*name{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	for _, s := range servers.all {
		if _, err := netip.ParseAddr(s.hostname); err != nil {
			r.names[s.hostname] = &name{}
		}
	}
	if earlier != nil {
		earlier.mu.Lock()
		defer earlier.mu.Unlock()
		for host, known := range earlier.names {
			r.names[host].addresses = known.addresses
		}
	}
	return r
}

func (r *resolver) close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.lookups.Wait()
}

func (r *resolver) dial(ctx context.Context, network, address string) (net.Conn, error) {
	// The transport lets a dial outlive its request.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.ctx, cancel)()
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addresses, err := r.resolve(ctx, host)
	for i, ip := range addresses {
		dialer := net.Dialer{Timeout: dialTimeout}
		if i < len(addresses)-1 {
			dialer.Timeout = fallbackTimeout
		}
		var conn net.Conn
		if conn, err = dialer.DialContext(ctx, network, net.JoinHostPort(ip, port)); err == nil {
			return conn, nil
		}
	}
	return nil, err
}

// resolve refreshes the names of all servers, and waits only if this name has no addresses yet.
func (r *resolver) resolve(ctx context.Context, host string) ([]string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for other, n := range r.names {
		if n.lookup == nil && time.Since(n.askedAt) >= lookupInterval && r.ctx.Err() == nil {
			n.lookup, n.askedAt = make(chan struct{}), time.Now()
			r.lookups.Add(1)
			go r.refresh(other, n)
		}
	}
	n := r.names[host]
	if n == nil {
		return []string{host}, nil
	}
	if lookup := n.lookup; lookup != nil && len(n.addresses) == 0 {
		r.mu.Unlock()
		select {
		case <-lookup:
		case <-ctx.Done():
		}
		r.mu.Lock()
	}
	if len(n.addresses) == 0 {
		return nil, cmp.Or(ctx.Err(), n.err, net.ErrClosed)
	}
	return n.addresses, nil
}

func (r *resolver) refresh(host string, n *name) {
	defer r.lookups.Done()
	ctx, cancel := context.WithTimeout(r.ctx, lookupTimeout)
	defer cancel()
	addresses, err := r.lookupHost(ctx, host)
	r.mu.Lock()
	defer r.mu.Unlock()
	if n.err = err; err == nil {
		n.addresses = addresses
	}
	close(n.lookup)
	n.lookup = nil
}
