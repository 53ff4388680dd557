package quorate

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// These tests run on synctest's clock, so their sleeps take no time.

var (
	storedReceipt  = logReceipt{Status: "stored"}
	droppedReceipt = logReceipt{Status: "dropped", Reason: "too much output"}
	// noReceipt makes the whole request fail.
	noReceipt = logReceipt{}
)

// A logServer is a transport that responds to every piece with the same receipt. It also collects the sender's warnings.
type logServer struct {
	t      *testing.T
	sender *logSender

	mu       sync.Mutex
	receipt  logReceipt
	requests int
	texts    map[string]string
	hasLast  map[string]bool
	warnings strings.Builder
}

func withLogServer(t *testing.T, receipt logReceipt, test func(*logServer)) {
	synctest.Test(t, func(t *testing.T) {
		server := &logServer{t: t, receipt: receipt, texts: map[string]string{}, hasLast: map[string]bool{}}
		client := connect(t, Config{Addrs: []string{"127.0.0.1:1"}, Transport: server})
		server.sender = newLogSender(client, slog.New(slog.NewTextHandler(server, nil)))
		go server.sender.run(t.Context())
		test(server)
	})
}

func (s *logServer) RoundTrip(req *http.Request) (*http.Response, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	if s.receipt == noReceipt {
		return nil, errors.New("connection refused")
	}

	var body struct{ Items []logPiece }
	if err := json.NewDecoder(req.Body).Decode(&body); err != nil {
		return nil, err
	}

	var receipts []logReceipt
	textBytes := 0
	for _, piece := range body.Items {
		receipts = append(receipts, s.receipt)
		textBytes += len(piece.Text)
		if s.receipt == storedReceipt {
			s.texts[piece.JobID] = s.texts[piece.JobID][:piece.Offset] + piece.Text
			s.hasLast[piece.JobID] = piece.IsLast
		}
	}
	if len(receipts) > 1000 || textBytes > 256<<10 {
		s.t.Errorf("a request has %d pieces with %d bytes", len(receipts), textBytes)
	}

	response := httptest.NewRecorder()
	err := json.NewEncoder(response).Encode(fields{"items": receipts})
	return response.Result(), err
}

func (s *logServer) Write(warning []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.warnings.Write(warning)
}

func (s *logServer) respondWith(receipt logReceipt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.receipt = receipt
}

func (s *logServer) startJob(id, text string) *output {
	o := s.sender.newOutput(&JobInfo{ID: id})
	io.WriteString(o, text)
	return o
}

func (s *logServer) expectLog(id, text string, hasLast bool) {
	s.t.Helper()
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.texts[id] != text || s.hasLast[id] != hasLast {
		s.t.Fatalf("%s has %.40q (last: %v), want %.40q (last: %v)", id, s.texts[id], s.hasLast[id], text, hasLast)
	}
}

func (s *logServer) expectWarnings(text string, count int) {
	s.t.Helper()
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if warnings := s.warnings.String(); strings.Count(warnings, text) != count {
		s.t.Fatalf("want %d warnings with %q, got:\n%s", count, text, warnings)
	}
}

func TestRunningJobsResendTheirLogsForAsLongAsItTakes(t *testing.T) {
	for _, receipt := range []logReceipt{droppedReceipt, noReceipt, {Code: "not_ready", Retryable: true}} {
		withLogServer(t, receipt, func(server *logServer) {
			o := server.startJob("job", "first\n")
			time.Sleep(2 * unsentKeptFor)
			io.WriteString(o, "second\n")

			server.respondWith(storedReceipt)
			time.Sleep(logRequestTimeout + resendBackoffMax)
			server.expectLog("job", "first\nsecond\n", false)

			server.sender.end(o)
			server.expectLog("job", "first\nsecond\n", true)
			server.expectWarnings("WARN", 0)
		})
	}
}

func TestEndedJobsResendTheirLogsUntilTheDeadline(t *testing.T) {
	for receipt, keptFor := range map[logReceipt]time.Duration{droppedReceipt: 30 * time.Second, noReceipt: 10 * time.Minute} {
		withLogServer(t, receipt, func(server *logServer) {
			server.sender.end(server.startJob("old", "lost\n"))
			time.Sleep(15 * time.Second)
			server.sender.end(server.startJob("new", "kept\n"))
			time.Sleep(keptFor - time.Millisecond)

			server.respondWith(storedReceipt)
			time.Sleep(logRequestTimeout + resendBackoffMax)
			server.expectLog("old", "", false)
			server.expectLog("new", "kept\n", true)
			server.expectWarnings("job_id=old", 1)
		})
	}
}

func TestLogsSurviveDropsAfterAnOutage(t *testing.T) {
	withLogServer(t, noReceipt, func(server *logServer) {
		server.sender.end(server.startJob("job", "kept\n"))
		time.Sleep(time.Minute)
		server.respondWith(droppedReceipt)
		time.Sleep(20 * time.Second)

		server.respondWith(storedReceipt)
		time.Sleep(logRequestTimeout + resendBackoffMax)
		server.expectLog("job", "kept\n", true)
	})
}

func TestRejectedLogsAreNotResent(t *testing.T) {
	withLogServer(t, logReceipt{Code: "stale_token", Error: "no such attempt"}, func(server *logServer) {
		o := server.startJob("job", "first\n")
		time.Sleep(outputInterval)
		server.expectWarnings("no such attempt", 1)

		io.WriteString(o, "second\n")
		server.sender.end(o)
		server.sender.flush()
		server.expectWarnings("WARN", 1)
	})
}

func TestLogsShareRequestsWithinTheLimits(t *testing.T) {
	withLogServer(t, droppedReceipt, func(server *logServer) {
		texts := map[string]string{}
		for number := range 2300 {
			id := fmt.Sprint("job-", number)
			texts[id] = id
			if number%500 == 0 {
				texts[id] += strings.Repeat("é", 100_000)
			}
			server.sender.end(server.startJob(id, texts[id]))
		}

		server.respondWith(storedReceipt)
		synctest.Wait()
		server.sender.flush()
		for id, text := range texts {
			server.expectLog(id, text, true)
		}
		if server.requests > 20 || server.sender.endedBytes != 0 {
			t.Errorf("%d requests were sent, and %d bytes are still counted", server.requests, server.sender.endedBytes)
		}
	})
}

func TestOldestLogsAreEvictedAtTheMemoryLimit(t *testing.T) {
	withLogServer(t, droppedReceipt, func(server *logServer) {
		text := strings.Repeat("x", outputBytesMax)
		for number := range endedBytesMax / outputBytesMax {
			server.sender.end(server.startJob(fmt.Sprint("job-", number), text))
		}

		server.expectWarnings("WARN", 1)
		server.expectWarnings("job_id=job-0 ", 1)
	})
}

func TestExitingWorkersWaitThreeSecondsForLogs(t *testing.T) {
	withLogServer(t, droppedReceipt, func(server *logServer) {
		server.sender.end(server.startJob("stored", "text\n"))
		time.Sleep(20 * time.Second)
		time.AfterFunc(2*time.Second, func() { server.respondWith(storedReceipt) })
		server.sender.flush()
		server.expectLog("stored", "text\n", true)

		server.respondWith(noReceipt)
		server.sender.end(server.startJob("lost", "text\n"))
		begun := time.Now()
		server.sender.flush()
		if waited := time.Since(begun); waited != 3*time.Second {
			t.Errorf("the worker waited for %v", waited)
		}
		server.expectWarnings("jobs=1", 1)
	})
}

func TestRunningJobsSend256KiBPerSecond(t *testing.T) {
	withLogServer(t, storedReceipt, func(server *logServer) {
		text := strings.Repeat("x", 1<<20)
		o := server.startJob("job", text)
		time.Sleep(time.Second)
		server.expectLog("job", text[:256<<10], false)

		server.sender.end(o)
		server.expectLog("job", text, true)
	})
}
