package quorate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func until(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// respondToAdds accepts each job, except that its queue may name an error.
func respondToAdds(w http.ResponseWriter, r *http.Request) (jobs []jobSpec) {
	var request struct{ Items []jobSpec }
	json.NewDecoder(r.Body).Decode(&request)
	var items []fields
	for i, job := range request.Items {
		item := fields{"work_id": job.ID}
		if job.Queue != "default" {
			item = fields{"code": job.Queue, "error": fmt.Sprintf("items[%d]: no", i), "applied": "no", "details": fields{"index": i}}
			item["retryable"] = job.Queue == "queue_full"
		}
		if items = append(items, item); job.Queue == "invalid_json" {
			w.WriteHeader(http.StatusBadRequest)
			json.NewEncoder(w).Encode(item)
			return nil
		}
	}
	json.NewEncoder(w).Encode(fields{"items": items})
	return request.Items
}

func TestConcurrentAddsShareRequestsButNoOutcomes(t *testing.T) {
	var mu sync.Mutex
	var arrived atomic.Int32
	var sizes []int
	seen, open := map[string]bool{}, make(chan struct{})
	server := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		arrived.Add(int32(strings.Count(string(body), `"caller"`)))
		<-open
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		jobs := respondToAdds(w, r)
		mu.Lock()
		defer mu.Unlock()
		if sizes = append(sizes, len(jobs)); len(jobs) > 1 && r.ContentLength > addBytesMax+1000 {
			t.Errorf("a request has %d bytes", r.ContentLength)
		}
		for _, job := range jobs {
			seen[job.ID] = job.Tags["caller"] == job.ID
		}
	})
	type caller struct{}
	tags := func(ctx context.Context) map[string]string {
		return map[string]string{"caller": ctx.Value(caller{}).(string)}
	}
	client, task := connect(t, Config{Addrs: []string{server.URL}, Tags: tags}), NewTask[string, any]("t")
	queue, outcomes := client.adds[client.servers.all[0]], map[string]chan error{}
	queue.stuckAfter = time.Hour
	add := func(ctx context.Context, id, queueName string, bytes int) {
		outcome, count := make(chan error, 1), len(outcomes)+1
		outcomes[id] = outcome
		go func() {
			added, err := task.Add(context.WithValue(ctx, caller{}, id), client, strings.Repeat("x", bytes), ID(id), Queue(queueName))
			if err == nil && added.ID != id {
				err = fmt.Errorf("got the id %s", added.ID)
			}
			outcome <- err
		}()
		until(t, "the add waits", func() bool {
			queue.mu.Lock()
			defer queue.mu.Unlock()
			return int(arrived.Load())+len(queue.waiting) == count && (count > addsInFlightMax || len(queue.waiting) == 0)
		})
	}
	full := t.Context()
	early, cancel := context.WithCancel(context.Background())
	add(early, "sent", "default", 1)
	for i := range 9 {
		add(full, fmt.Sprint("full", i), "queue_full", 1)
	}
	add(context.Background(), "conflict", "id_conflict", 1)
	for i := range 300 {
		add(context.Background(), fmt.Sprint("ok", i), "default", 1+i/290*100_000)
	}
	add(context.Background(), "spoils", "invalid_json", 1)
	unsent, cancelUnsent := context.WithCancel(context.Background())
	add(unsent, "unsent", "default", 1)
	check := func(id, code string, isCancelled, isUnknown bool) {
		t.Helper()
		err := <-outcomes[id]
		if e := rejection(err); e.Code != code || code != "" && e.Message != "no" || (err == nil) != (code == "" && !isCancelled) ||
			errors.Is(err, context.Canceled) != isCancelled || errors.Is(err, ErrOutcomeUnknown) != isUnknown {
			t.Errorf("%s: got %v", id, err)
		}
	}
	if n := len(queue.waiting); n != 4 {
		t.Errorf("%d adds wait, although the requests before them are full", n)
	}
	cancelUnsent()
	check("unsent", "", true, false)
	cancel()
	check("sent", "", true, true)
	close(open)
	check("conflict", "id_conflict", false, false)
	check("spoils", "invalid_json", false, false)
	for i := range 300 {
		check(fmt.Sprint("ok", i), "", false, false)
	}
	mu.Lock()
	defer mu.Unlock()
	if _, isSent := seen["unsent"]; isSent || !seen["ok7"] || slices.Max(sizes) != addsPerRequestMax || len(outcomes["full0"]) > 0 {
		t.Errorf("got requests with %v jobs: %v", sizes, seen)
	}
}

func TestDeadConnectionsDoNotBlockOtherAdds(t *testing.T) {
	var requests atomic.Int32
	client := connect(t, Config{Addrs: []string{serve(t, func(w http.ResponseWriter, r *http.Request) {
		if respondToAdds(w, r); requests.Add(1) <= addsInFlightMax {
			<-r.Context().Done()
		}
	}).URL}, Timeout: time.Minute})
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	task := NewTask[int, any]("t")
	for i := range int32(addsInFlightMax) {
		go task.Add(ctx, client, 1)
		until(t, "the add is sent", func() bool { return requests.Load() > i })
	}
	if _, err := task.Add(ctx, client, 1); err != nil {
		t.Error(err)
	}
}

func TestWaitingCallsShareOneHealthCheck(t *testing.T) {
	var checks atomic.Int32
	hung := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if io.Copy(io.Discard, r.Body); r.URL.Path == "/health" {
			checks.Add(1)
		}
		<-r.Context().Done()
	})
	other := serve(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "{}") })
	client, errs := connect(t, Config{Addrs: []string{hung.URL, other.URL}}), make(chan error)
	for range 20 {
		go func() { errs <- client.Cancel(context.Background(), "a") }()
	}
	for range 20 {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	if checks.Load() > 2 {
		t.Errorf("got %d health checks", checks.Load())
	}
}

func TestAddsGoToTheLeaderUntilTheFollowerNamesAnother(t *testing.T) {
	var isCutOff atomic.Bool
	var direct atomic.Int32
	node := func(name string) string {
		return serve(t, func(w http.ResponseWriter, r *http.Request) {
			leader := map[bool]string{false: "n2", true: name}[isCutOff.Load()]
			w.Header()["X-Queue-Cluster"], w.Header()["X-Queue-Node"], w.Header()["X-Queue-Leader"] = []string{"c"}, []string{name}, []string{leader}
			if name == "n2" && r.Method == http.MethodPost {
				if direct.Add(1); isCutOff.Load() {
					io.Copy(io.Discard, r.Body)
					<-r.Context().Done()
				}
			}
			respondToAdds(w, r)
		}).URL
	}
	client := connect(t, Config{Addrs: []string{node("n1"), node("n2")}})
	add := func() {
		if _, err := NewTask[int, any]("t").Add(context.Background(), client, 1); err != nil {
			t.Fatal(err)
		}
	}
	until(t, "the leader gets an add", func() bool { add(); return direct.Load() > 0 })
	isCutOff.Store(true)
	if add(); direct.Load() != 2 {
		t.Errorf("the leader got %d adds", direct.Load())
	}
}
