package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

// Config configures a [Client]. The zero value reads the environment.
type Config struct {
	// Addrs lists the servers. Default: QUEUE_ADDR, which is comma-separated, or else http://127.0.0.1:8770.
	Addrs []string
	// AccessToken authenticates calls. A token that starts with "q1_" also enables TLS, and names the only
	// certificate authority to trust. Default: QUEUE_ACCESS_TOKEN.
	AccessToken string
	// AccessTokenFile is a file with the token. The client reads it again when a server rejects the token, so you
	// can rotate it. Default: QUEUE_ACCESS_TOKEN_FILE.
	AccessTokenFile string
	// CAFile is a PEM file with the certificate authority of an HTTPS proxy, or "system". Default: QUEUE_CA_FILE.
	CAFile string
	// IgnoreEnv turns off the defaults from the environment.
	IgnoreEnv bool
	// Timeout is how long a call keeps trying the servers, unless its context ends first. Default: 30 seconds.
	Timeout time.Duration
	// Tags returns further tags for each job that the client or its workflows enqueue, such as a "traceparent".
	Tags func(ctx context.Context) map[string]string
	// Transport replaces the client's own transport, including its TLS settings and DNS cache. A request that
	// combines several calls of [Task.Add] has none of their contexts' values.
	Transport http.RoundTripper
}

// Client calls a cluster through any of its servers. It repeats calls safely, so a failover only delays them.
// It is safe for concurrent use.
type Client struct {
	config    Config
	access    *access
	servers   *serverList
	resolver  *resolver
	transport http.RoundTripper
	adds      map[*server]*addQueue
}

// NewClient checks the configuration and returns a client. It doesn't connect yet.
func NewClient(config Config) (*Client, error) {
	getenv := os.Getenv
	if config.IgnoreEnv {
		getenv = func(string) string { return "" }
	}
	if len(config.Addrs) == 0 {
		config.Addrs = []string{cmp.Or(getenv("QUEUE_ADDR"), "http://127.0.0.1:8770")}
	}
	if config.AccessToken == "" && config.AccessTokenFile == "" {
		config.AccessToken, config.AccessTokenFile = getenv("QUEUE_ACCESS_TOKEN"), getenv("QUEUE_ACCESS_TOKEN_FILE")
	}
	config.CAFile = cmp.Or(config.CAFile, getenv("QUEUE_CA_FILE"))
	config.Timeout = cmp.Or(config.Timeout, 30*time.Second)
	if config.Timeout < 0 {
		return nil, errors.New("quorate: Config.Timeout must not be negative")
	}
	access, err := newAccess(config)
	if err != nil {
		return nil, err
	}
	config.AccessToken = "" // Printing the client must not show it.
	servers, err := parseServers(strings.Join(config.Addrs, ","))
	if err != nil {
		return nil, err
	}
	return (&Client{config: config, access: access, servers: servers}).withOwnConnections(), nil
}

// withOwnConnections returns a copy of the client that can be closed separately.
func (c *Client) withOwnConnections() *Client {
	copied := *c
	copied.resolver, copied.adds = newResolver(c.servers, c.resolver), map[*server]*addQueue{}
	for _, s := range c.servers.all {
		copied.adds[s] = &addQueue{stuckAfter: time.Second}
	}
	if copied.transport = c.config.Transport; copied.transport == nil {
		// This is HTTP/1.1, so a closed connection tells the server that its request was abandoned.
		copied.transport = &http.Transport{
			DialContext:         copied.resolver.dial,
			DialTLSContext:      c.access.dialTLS(copied.resolver),
			MaxIdleConnsPerHost: 256,
			IdleConnTimeout:     time.Minute,
		}
	}
	return &copied
}

// Close closes the client's idle connections and ends its DNS lookups. Don't use the client afterwards.
func (c *Client) Close() {
	c.resolver.close()
	if own, ok := c.transport.(*http.Transport); ok && c.config.Transport == nil {
		own.CloseIdleConnections()
	}
}

// Do calls any JSON route of the HTTP API. It encodes body and decodes the response into out, unless they are nil.
// The request may be repeated, and has an Idempotency-Key for that.
func (c *Client) Do(ctx context.Context, method, path string, body, out any) error {
	if !strings.HasPrefix(path, "/") {
		return fmt.Errorf("quorate: the path %q must start with a slash, as in /work/count", path)
	}
	return c.call(ctx, request{method: method, path: path, body: body, key: newID()}, out)
}

// JobStatus is the current state of a job.
type JobStatus struct {
	ID    string `json:"work_id"`
	Queue string `json:"queue"`
	// Type is the name of the job's task.
	Type string `json:"work_type"`
	// State is "scheduled", "blocked", "pending", "claimed" or "running", and finally "completed", "failed",
	// "cancelled" or "expired".
	State   string `json:"state"`
	Attempt int    `json:"attempt"`
	// Error is the error of the last failed attempt.
	Error     string            `json:"error"`
	Payload   json.RawMessage   `json:"payload"`
	Result    json.RawMessage   `json:"result"`
	Progress  json.RawMessage   `json:"progress"`
	Tags      map[string]string `json:"tags"`
	DependsOn []string          `json:"depends_on"`
	// ResultOmitted says why the job has completed without its result, for example because that was too large.
	ResultOmitted string `json:"result_omitted"`
	// Tombstone is true if the job's retention has ended, so that only its id and state are known.
	Tombstone bool `json:"tombstone"`
}

// Finished reports whether the job has completed, failed, expired or been cancelled.
func (s *JobStatus) Finished() bool {
	return s.State == "completed" || s.State == "failed" || s.State == "cancelled" || s.State == "expired"
}

// Get returns the status of a job.
func (c *Client) Get(ctx context.Context, id string) (*JobStatus, error) {
	job, err := c.get(ctx, id, 0)
	if err != nil {
		return nil, err
	}
	return &job.JobStatus, nil
}

func (c *Client) get(ctx context.Context, id string, wait time.Duration) (*jobDetails, error) {
	if !idPattern.MatchString(id) {
		return nil, fmt.Errorf("quorate: %q isn't a job's id", id)
	}
	path := fmt.Sprintf("/work/get/%s?wait_ms=%d", url.PathEscape(id), wait.Milliseconds())
	var status jobDetails
	if err := c.call(ctx, request{method: http.MethodGet, path: path, wait: wait}, &status); err != nil {
		return nil, err
	}
	if status.ResultOmitted != "" {
		status.Result = nil // The stored value may be a substitute.
	}
	return &status, nil
}

// Cancel cancels a job and its children. A running handler's context ends with [ErrCancelled]. The job's group, dependents
// and parent wait until that handler has returned.
func (c *Client) Cancel(ctx context.Context, id string) error {
	return c.call(ctx, post("/work/cancel", fields{"work_id": id}), nil)
}

// Wake ends a job's [Sleep] of that name early. The job must have reached the sleep.
func (c *Client) Wake(ctx context.Context, id, name string) error {
	return c.call(ctx, post("/work/wake", fields{"work_id": id, "name": name}), nil)
}

// Send appends a message to a job's mailbox, for [Receive]. The job ignores a message with one of its last 1,000
// keys, so pass your event's id if you may send it twice. An empty key is replaced with a new one.
func (c *Client) Send(ctx context.Context, id, topic string, value any, key string) error {
	message := fields{"work_id": id, "topic": topic, "value": value, "key": cmp.Or(key, newID())}
	return c.call(ctx, post("/work/send", message), nil)
}
