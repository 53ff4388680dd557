package quorate

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

const (
	backoffMin, backoffMax = 20 * time.Millisecond, time.Second
	// connectTimeout ends a call early if no server has ever responded, because the address is probably wrong.
	connectTimeout = 3 * time.Second
	// A silent server is asked for its health after healthCheckAfter, and then once per healthCheckInterval.
	healthCheckAfter, healthCheckInterval = 300 * time.Millisecond, time.Second
	// longPollSlack is how late the response to a long poll may be.
	longPollSlack    = 10 * time.Second
	responseBytesMax = 256 << 20
)

// errForeign marks a response that didn't come from Quorate, such as a proxy's error page.
var errForeign = errors.New("not a Quorate response")

// fields is a JSON object.
type fields = map[string]any

// A request must be safe to repeat.
type request struct {
	method, path string
	body         any
	key          string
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
	if req.body != nil {
		var err error
		if body, err = marshal(req.body); err != nil {
			return fmt.Errorf("quorate: can't encode the request: %w", err)
		}
	}
	begun, backoff, retryFor := time.Now(), backoffMin, cmp.Or(req.retryFor, c.config.Timeout)
	var last, cause error // cause is a rejection such as disk_full, which says more than a later no_leader.
	var mayBeApplied bool
	for tried := 1; ctx.Err() == nil; tried++ {
		server, token := c.servers.next(), c.access.token()
		timeout := max(retryFor-time.Since(begun), backoffMin)
		if req.wait > 0 {
			timeout = req.wait + longPollSlack
		}
		sent, err := c.attempt(ctx, server, token, req, body, timeout, out)
		if err == nil {
			return nil
		}
		if tried == 1 && req.wait > 0 {
			begun = time.Now()
		}
		refusal, movesOn := rejection(err), false
		isForeign := errors.Is(err, errForeign) && !sent
		switch {
		case refusal.Code == "unauthorized" && c.access.reload(token):
			continue
		case refusal.Code != "" && (!refusal.Retryable || req.failsWhenFull && isFull(err)), isForeign && !c.servers.fail(server):
			if mayBeApplied {
				// This rejection says nothing about the earlier attempt.
				return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
			}
			return err
		case ctx.Err() != nil && sent && req.wait > 0 && req.method == http.MethodGet:
			return ctx.Err() // The server was right to hold the request.
		case refusal.Code == "" || refusal.Applied == "unknown" ||
			refusal.Code == "no_leader" || refusal.Code == "not_ready" || refusal.Code == "shutting_down":
			if !errors.Is(ctx.Err(), context.Canceled) {
				movesOn = c.servers.fail(server)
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
			pause, backoff = max(backoff, time.Duration(asked)*time.Millisecond), min(2*backoff, backoffMax)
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

// attempt sends a request to one server. It reports whether a server may have received it.
func (c *Client) attempt(
	ctx context.Context, s *server, token string, req request, body []byte, timeout time.Duration, out any,
) (sent bool, err error) {
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no response within %v", timeout.Round(time.Millisecond)))
	defer cancel()
	if len(c.servers.all) > 1 {
		defer time.AfterFunc(healthCheckAfter, func() { c.watch(ctx, s, abandon) }).Stop()
	}
	var connected atomic.Bool
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	status, data, err := c.roundTrip(traced, s, token, req, body)
	if err != nil {
		return connected.Load() || c.config.Transport != nil, fmt.Errorf("%s: %w", s.host, cmp.Or(context.Cause(ctx), err))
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
	// A proxy's page may repeat the request's headers. Unless it has refused the request, it may have forwarded it.
	return status < 300 || status >= 500, fmt.Errorf("quorate: %s returned HTTP %d, which is %w: %.200s", s.host, status, errForeign, c.access.mask(string(data)))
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
	data, err := io.ReadAll(io.LimitReader(response.Body, responseBytesMax))
	return response.StatusCode, data, err
}

// watch abandons a request if its server hangs, and another server may not.
func (c *Client) watch(ctx context.Context, s *server, abandon context.CancelCauseFunc) {
	for silence := healthCheckAfter; ctx.Err() == nil; silence = healthCheckInterval {
		isSilent := func() bool { return uptime()-time.Duration(s.respondedAt.Load()) >= silence }
		if isSilent() && c.servers.hasOther(s) {
			probe, cancel := context.WithTimeout(ctx, c.servers.healthTimeout())
			begun := time.Now()
			_, _, err := c.roundTrip(probe, s, c.access.token(), request{method: http.MethodGet, path: "/health"}, nil)
			cancel()
			if ctx.Err() == nil {
				c.servers.noteHealthCheck(time.Since(begun))
			}
			if err != nil && isSilent() {
				abandon(errors.New("the server stopped responding"))
			}
		}
		sleep(ctx, healthCheckInterval)
	}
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
