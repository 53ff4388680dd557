package quorate

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func read[T any](t *testing.T, file string) T {
	data, err := os.ReadFile(file)
	value, decodeErr := decode[T](data)
	if err := errors.Join(err, decodeErr); err != nil {
		t.Fatal(err)
	}
	return value
}

func serve(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	for {
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", 10_000+rand.IntN(10_000))); err == nil {
			server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
			server.Start()
			t.Cleanup(server.Close)
			return server
		}
	}
}

func connect(t *testing.T, config Config) *Client {
	config.IgnoreEnv = true
	client, err := NewClient(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

type conversation struct {
	Does struct {
		Call, ID, Unique string
		Payload          any
	}
	Timeout int64 `json:"timeout_ms"`
	Servers [][]struct {
		Status        int
		Says          json.RawMessage
		Closes, Hangs bool
	}
	ComesTo struct {
		ID          string
		IsDuplicate bool `json:"is_duplicate"`
	} `json:"comes_to"`
	FailsWith struct{ Code, Message string } `json:"fails_with"`
	Requests  int
	Within    int64 `json:"within_ms"`
}

func TestConversations(t *testing.T) {
	files, _ := filepath.Glob("../conversations/*.json")
	if len(files) == 0 {
		t.Fatal("no conversations")
	}
	for _, file := range files {
		if script := read[conversation](t, file); script.Does.Call == "add" {
			t.Run(filepath.Base(file), script.play)
		}
	}
}

func (script conversation) play(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var bodies, addresses []string
	for _, steps := range script.Servers {
		addresses = append(addresses, serve(t, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			mu.Lock()
			step := steps[0]
			if r.Method == http.MethodPost {
				bodies, steps = append(bodies, string(body)), steps[min(1, len(steps)-1):]
			}
			mu.Unlock()
			switch {
			case step.Hangs:
				<-r.Context().Done()
			case r.Method == http.MethodGet:
			case step.Closes:
				panic(http.ErrAbortHandler)
			default:
				w.WriteHeader(max(step.Status, 200))
				w.Write(bytes.Trim(step.Says, `"`))
			}
		}).URL)
	}
	client, begun := connect(t, Config{Addrs: addresses, Timeout: fromMillis(script.Timeout)}), time.Now()
	options := []Option{ID(script.Does.ID), func(s *jobSpec) { s.Unique = script.Does.Unique }}
	added, err := NewTask[any, any]("default").Add(context.Background(), client, script.Does.Payload, options...)
	got := *rejection(err)
	if errors.Is(err, ErrOutcomeUnknown) {
		got = APIError{Code: "unknown"}
	}
	if want := script.FailsWith; got.Code != want.Code || got.Message != want.Message || (err == nil) != (want.Code == "") {
		t.Errorf("got the error %v, want %v", err, want)
	}
	if want := script.ComesTo; want.ID != "" && added.ID != want.ID || want.IsDuplicate && !added.Duplicate {
		t.Errorf("got %v, want %v", added, want)
	}
	mu.Lock()
	defer mu.Unlock()
	if script.Requests != 0 && len(bodies) != script.Requests || bodies[0] != bodies[len(bodies)-1] || !strings.Contains(bodies[0], "work_id") {
		t.Errorf("got the requests %v, want %d equal ones", bodies, script.Requests)
	}
	if script.Within != 0 && time.Since(begun) > fromMillis(script.Within) {
		t.Errorf("took %v", time.Since(begun))
	}
}

func TestFailoverDoesNotWaitForDNS(t *testing.T) {
	ok := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "{}") }
	first, second := serve(t, ok), serve(t, ok)
	named := func(name string, s *httptest.Server) string { return strings.Replace(s.URL, "127.0.0.1", name, 1) }
	client := connect(t, Config{Addrs: []string{named("a.invalid", first), named("b.invalid", second)}, Timeout: 10 * time.Second})
	var lookups atomic.Int32
	client.resolver.lookupHost = func(ctx context.Context, _ string) ([]string, error) {
		if lookups.Add(1) > 2 {
			<-ctx.Done()
		}
		return []string{"127.0.0.1"}, ctx.Err()
	}
	before := client.Cancel(context.Background(), "a")
	client.resolver.lookups.Wait()
	for _, name := range client.resolver.names {
		name.askedAt = time.Time{}
	}
	first.Close()
	if err := errors.Join(before, client.Cancel(context.Background(), "a")); err != nil {
		t.Error(err)
	}
}

func TestProxyPagesHideNeitherOtherServersNorAnUnknownOutcome(t *testing.T) {
	responding := func(statuses ...int) string {
		var requests atomic.Int32
		return serve(t, func(w http.ResponseWriter, _ *http.Request) {
			status := statuses[min(int(requests.Add(1)), len(statuses))-1]
			w.WriteHeader(status)
			io.WriteString(w, map[int]string{200: "{}", 403: `{"code": "forbidden", "applied": "no"}`}[status])
		}).URL
	}
	cancel := func(addresses ...string) error {
		return connect(t, Config{Addrs: addresses}).Cancel(context.Background(), "a")
	}
	if err := cancel(responding(404), responding(200)); err != nil {
		t.Error(err)
	}
	for _, refusal := range []int{403, 413, 429} {
		first, later := cancel(responding(refusal)), cancel(responding(504, refusal))
		if first == nil || errors.Is(first, ErrOutcomeUnknown) || !errors.Is(later, ErrOutcomeUnknown) {
			t.Errorf("%d: got %v, and after a timeout %v", refusal, first, later)
		}
	}
}

func TestRejectedTokenIsReadAgain(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	os.WriteFile(file, []byte("old\n"), 0o600)
	server := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer new" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		io.WriteString(w, `{"code": "unauthorized"}`)
	})
	client := connect(t, Config{Addrs: []string{server.URL}, AccessTokenFile: file})
	if err := client.Cancel(context.Background(), "a"); rejection(err).Code != "unauthorized" {
		t.Errorf("got %v", err)
	}
	os.WriteFile(file, []byte("new\n"), 0o600)
	if err := client.Cancel(context.Background(), "a"); err != nil {
		t.Error(err)
	}
}

func TestTokenFileMayHaveAByteOrderMark(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	os.WriteFile(file, []byte("\uFEFFold\r\n"), 0o600)
	access, err := newAccess(Config{AccessTokenFile: file})
	if err != nil || access.token() != "old" {
		t.Fatal(err)
	}

	os.WriteFile(file, []byte("\uFEFFnew\r\n"), 0o600)
	if !access.reload("old") || access.token() != "new" {
		t.Errorf("got %q", access.token())
	}
}

func TestValuesMatchTheSharedVectors(t *testing.T) {
	vectors := read[struct {
		Keys      []struct{ Payload, Key string } `json:"unique_keys"`
		Durations []struct {
			Seconds float64
			JSON    Duration
		}
		Bytes []struct{ Hex, JSON string }
		Pins  []struct{ Authority, Pin string }
	}](t, "../conformance/vectors.json")
	check := func(got, want any) {
		t.Helper()
		if got != want {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	for _, v := range vectors.Keys {
		check(uniqueKey([]byte(v.Payload)), v.Key)
	}
	for _, v := range vectors.Durations {
		data, _ := marshal(v.JSON)
		again, _ := decode[Duration](data)
		check(time.Duration(v.JSON).Seconds(), v.Seconds)
		check(again, v.JSON)
	}
	for _, v := range vectors.Bytes {
		value, _ := decode[Bytes]([]byte(`"` + v.JSON + `"`))
		text, _ := value.MarshalText()
		check(hex.EncodeToString(value), v.Hex)
		check(string(text), v.JSON)
	}
	block, _ := pem.Decode([]byte(vectors.Pins[0].Authority))
	check(pinOfCertificate(block.Bytes), vectors.Pins[0].Pin)
}
