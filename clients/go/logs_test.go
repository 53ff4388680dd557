package quorate_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// A logDropper is a transport that drops all pieces of logs until isOpen is set.
type logDropper struct {
	isOpen, hasDropped atomic.Bool
}

func (d *logDropper) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Path != "/work/logs" || d.isOpen.Load() {
		return http.DefaultTransport.RoundTrip(req)
	}

	var body struct {
		Items []map[string]any `json:"items"`
	}
	must(0, json.NewDecoder(req.Body).Decode(&body))
	for i := range body.Items {
		body.Items[i] = map[string]any{"status": "dropped"}
	}
	d.hasDropped.Store(true)

	response := httptest.NewRecorder()
	must(0, json.NewEncoder(response).Encode(body))
	return response.Result(), nil
}

func TestDroppedLogsBlockNoJobAndArriveLater(t *testing.T) {
	t.Parallel()
	dropper := &logDropper{}
	client := must(quorate.NewClient(quorate.Config{Addrs: []string{quoratetest.ServerAddr(t)}, IgnoreEnv: true, Transport: dropper}))
	task := work(t, client, quorate.WorkerConfig{Logs: true}, func(_ context.Context, job *quorate.Job[any]) (any, error) {
		job.Logger().Info("the only line")
		return nil, nil
	})

	var ids []string
	for range 5 {
		id := must(task.Add(t.Context(), client, nil)).ID
		eventually(t, "the job is completed", func() bool { return must(client.Get(t.Context(), id)).State == "completed" })
		ids = append(ids, id)
	}
	eventually(t, "a piece is dropped", dropper.hasDropped.Load)

	dropper.isOpen.Store(true)
	for _, id := range ids {
		eventually(t, "the log is stored", func() bool {
			var logs any
			must(0, client.Do(t.Context(), http.MethodGet, "/work/logs/"+id, nil, &logs))
			return strings.Contains(fmt.Sprint(logs), "the only line")
		})
	}
}
