package quorate

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const (
	backoffMin, backoffMax = 20 * time.Millisecond, time.Second
	// connectTimeout ends a call early if no server has ever responded, because the address is probably wrong.
	connectTimeout = 3 * time.Second
	// longPollSlack is how late the response to a long poll may be.
	longPollSlack    = 10 * time.Second
	responseBytesMax = 256 << 20
)

// errForeign marks a response that didn't come from Quorate, such as a proxy's error page.
var errForeign = errors.New("not a Quorate response")

// errBusyProxy is such a response that asks the client to slow down.
var errBusyProxy = fmt.Errorf("%w", errForeign)

// fields is a JSON object.
type fields = map[string]any

// A request must be safe to repeat.
type request struct {
	method, path string
	body         any
	// refresh returns the body of each attempt after the first, if that can change.
	refresh func() any
	key     string
	// wait is how long the server may hold a long poll.
	wait time.Duration
	// retryFor replaces the client's timeout.
	retryFor time.Duration
	// failsWhenFull returns a lack of space at once instead of waiting for space.
	failsWhenFull bool
}

func post(path string, body any) request {
	return request{method: http.MethodPost, path: path, body: body}
}

// call tries the servers in turn until one accepts or finally rejects the request, or the time is up.
func (c *Client) call(ctx context.Context, req request, out any) error {
	var body []byte
	begun, backoff, retryFor := time.Now(), backoffMin, cmp.Or(req.retryFor, c.config.Timeout)
	var last, cause error // cause is a rejection such as disk_full, which says more than a later no_leader.
	var mayBeApplied bool
	mayBypass := len(c.servers.all) > 1 && req.wait == 0 && jobWrite.MatchString(req.path)
	for tried := 1; ctx.Err() == nil; tried++ {
		if tried > 1 && req.refresh != nil {
			req.body, body = req.refresh(), nil
		}
		if body == nil && req.body != nil {
			var err error
			if body, err = marshal(req.body); err != nil {
				return fmt.Errorf("quorate: can't encode the request: %w", err)
			}
		}
		to, token := route{server: c.servers.next()}, c.access.token()
		timeout := max(retryFor-time.Since(begun), backoffMin)
		if req.wait > 0 {
			timeout = req.wait + longPollSlack
		}
		if deadline, has := ctx.Deadline(); mayBypass && timeout >= directTimeMin && (!has || time.Until(deadline) >= directTimeMin) {
			if leader, name := c.leaderOf(to.server); leader != nil {
				to = route{leader, to.server, name}
			}
		}
		askedAt := uptime()
		sent, err := c.attempt(ctx, to, token, req, body, timeout, out)
		if err == nil {
			return nil
		}
		if tried == 1 && req.wait > 0 {
			begun = time.Now()
		}
		refusal, movesOn := rejection(err), false
		isForeign := errors.Is(err, errForeign) && !sent
		switch {
		case to.follower != nil && to.role.Load() == nil && (isForeign || refusal.Applied == "no"):
			// The leader's access file, rate limit or proxy may refuse what the follower's accepts.
			mayBypass = false
			continue
		case refusal.Code == "unauthorized" && c.access.reload(token):
			continue
		case refusal.Code != "" && (!refusal.Retryable || req.failsWhenFull && isFull(err)), isForeign && !c.servers.fail(to.server):
			if mayBeApplied {
				// This rejection says nothing about the earlier attempt.
				return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
			}
			return err
		case ctx.Err() != nil && sent && req.wait > 0 && req.method == http.MethodGet:
			return ctx.Err() // The server was right to hold the request.
		case !sent && refusal.Code == "" && time.Duration(to.respondedAt.Load()) > askedAt+healthCheckInterval && !isForeign:
			// The server is only slow, and has a free connection by now. Another server would need a new one.
		case refusal.Code == "" || refusal.Applied == "unknown" ||
			refusal.Code == "no_leader" || refusal.Code == "not_ready" || refusal.Code == "shutting_down":
			if !errors.Is(ctx.Err(), context.Canceled) {
				movesOn = c.servers.fail(to.server)
			}
		default:
			cause = err
		}
		if errors.Is(err, errUntrusted) {
			c.access.reload(token) // The cluster may have a new key.
		}
		mayBeApplied = mayBeApplied || req.method != http.MethodGet && (refusal.Applied == "unknown" || sent && refusal.Code == "")
		if last == nil || ctx.Err() == nil {
			last = err
		}
		limit, pause := retryFor, time.Duration(0)
		if !c.servers.hasResponded() && !mayBeApplied {
			limit = min(limit, connectTimeout)
		}
		if !movesOn {
			asked, _ := refusal.Details["retry_after_ms"].(float64)
			pause, backoff = max(backoff/2+rand.N(backoff/2), time.Duration(asked*(1+rand.Float64()/4))*time.Millisecond), min(2*backoff, backoffMax)
		}
		if cause == err {
			limit -= min(limit/4, time.Second) // A retry without time for its response would have an unknown outcome.
			if end, has := ctx.Deadline(); has && time.Until(end)-pause < min(end.Sub(begun)/4, time.Second) {
				pause = time.Until(end) + time.Millisecond
			}
		}
		if time.Since(begun)+pause >= limit && (!movesOn || time.Since(begun) >= retryFor) {
			break
		}
		sleep(ctx, pause)
	}
	switch {
	case last == nil:
		return ctx.Err()
	case mayBeApplied:
		last = fmt.Errorf("%w (last error: %v)", ErrOutcomeUnknown, last)
	case cause != nil || rejection(last).Code != "":
		last = cmp.Or(cause, last)
	default:
		last = fmt.Errorf("%w at %s: %v", ErrUnreachable, c.servers, last)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", ctx.Err(), last)
	}
	return last
}

// A route is the server of an attempt. If that is the leader, it may bypass a follower, which names it.
type route struct {
	*server
	follower *server
	leader   string
}

// attempt sends a request to one server, and waits for as long as that lives. It reports whether a server may have received it.
func (c *Client) attempt(
	ctx context.Context, to route, token string, req request, body []byte, timeout time.Duration, out any,
) (sent bool, err error) {
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	defer time.AfterFunc(timeout, func() { abandon(fmt.Errorf("no response within %v", timeout.Round(time.Millisecond))) }).Stop()
	if len(c.servers.all) > 1 {
		defer time.AfterFunc(healthCheckAfter, func() { c.watch(ctx, to.server, abandon) }).Stop()
	}
	if to.follower != nil {
		defer time.AfterFunc(leaderCheckInterval, func() { c.watchLeader(ctx, to.follower, to.leader, abandon) }).Stop()
	}
	if result, isAdd := out.(*addResult); isAdd {
		sent, err = c.combine(ctx, to.server, token, body, result)
	} else {
		sent, err = c.exchange(ctx, to.server, token, req, body, out)
	}
	if err != nil && rejection(err).Code == "" && !errors.Is(err, errForeign) {
		err = fmt.Errorf("%s: %w", to.host, cmp.Or(context.Cause(ctx), err))
	}
	return sent, err
}

// exchange sends a request and decodes its response. It reports whether a server may have received it.
func (c *Client) exchange(ctx context.Context, s *server, token string, req request, body []byte, out any) (sent bool, err error) {
	var connected atomic.Bool
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	status, data, err := c.roundTrip(traced, s, token, req, body)
	if err != nil {
		return connected.Load() || c.config.Transport != nil, err
	}
	var refusal APIError
	switch isJSON := json.Valid(data); {
	case status < 300 && isJSON:
		c.servers.succeed(s)
		if out == nil {
			return true, nil
		}
		if err := json.Unmarshal(data, out); err != nil {
			return true, &APIError{Code: "invalid_response", Message: "can't decode the response: " + err.Error(), Applied: "unknown"}
		}
		return true, nil
	case json.Unmarshal(data, &refusal) == nil && refusal.Code != "":
		return true, &refusal
	case status == http.StatusRequestEntityTooLarge:
		return true, &APIError{Code: "payload_too_large", Message: "a proxy rejected the request as too large", Applied: "no"}
	}
	foreign := errForeign
	if status == http.StatusTooManyRequests || status == http.StatusRequestTimeout {
		foreign = errBusyProxy
	}
	// A proxy's page may repeat the request's headers. Unless it has refused the request, it may have forwarded it.
	return status < 300 || status >= 500, fmt.Errorf("quorate: %s returned HTTP %d, which is %w: %.200s", s.host, status, foreign, c.access.mask(string(data)))
}

func (c *Client) roundTrip(ctx context.Context, s *server, token string, req request, body []byte) (int, []byte, error) {
	httpReq, err := http.NewRequestWithContext(ctx, req.method, s.url(pinOf(token) != "")+req.path, bytes.NewReader(body))
	if err != nil {
		return 0, nil, &APIError{Code: "invalid_argument", Message: err.Error(), Applied: "no"}
	}
	httpReq.Header.Set("User-Agent", "quorate-go/"+version)
	httpReq.Header.Set("Content-Type", "application/json")
	if token != "" {
		httpReq.Header.Set("Authorization", "Bearer "+token)
	}
	if req.key != "" && req.method != http.MethodGet {
		httpReq.Header.Set("Idempotency-Key", req.key)
	}
	response, err := c.transport.RoundTrip(httpReq)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	s.respondedAt.Store(int64(uptime()))
	s.role.Store(roleOf(response))
	data, err := io.ReadAll(io.LimitReader(response.Body, responseBytesMax))
	return response.StatusCode, data, err
}

// sleep pauses, and reports whether the context is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
