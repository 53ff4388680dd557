package quoratetest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"

	"quorate.invalid/quorate/internal/encode"
)

// runsMax ends a job that restarts for ever.
const runsMax = 200

type object = map[string]any

type message struct {
	Topic string `json:"topic"`
	Value any    `json:"value"`
}

// A cluster plays the servers for one job.
type cluster struct {
	stop     func()
	ready    chan struct{}
	payload  json.RawMessage
	mailbox  []message
	children map[string]func(json.RawMessage) (any, error)

	mu               sync.Mutex
	runs, restarts   int
	begun            map[[2]string]bool
	steps, errors    object
	waits            map[string]object
	rows             map[string][]object
	checkpoint       json.RawMessage
	checkpointNumber int

	result  json.RawMessage
	omitted string
	failure *string
	mistake error
}

// call has the fields of all requests.
type call struct {
	Name, Step, Reason string
	Value              json.RawMessage
	Error              json.RawMessage
	Number, Total      int
	Topics             []string
	Called             [][2]string
	CaughtUp           bool `json:"caught_up"`
	Save               *call
	Wait               int    `json:"wait_ms"`
	Timeout            *int64 `json:"timeout_ms"`
	KeepLease          bool   `json:"keep_lease"`
	Items              []struct {
		Token           int
		Type            string `json:"work_type"`
		Payload, Result json.RawMessage
		Omitted         string `json:"result_omitted"`
	}
}

func newCluster(stop func()) *cluster {
	c := &cluster{stop: stop, ready: make(chan struct{}, 1)}
	c.children = map[string]func(json.RawMessage) (any, error){}
	c.clear()
	c.ready <- struct{}{}
	return c
}

func (c *cluster) clear() {
	c.begun = map[[2]string]bool{}
	c.steps, c.errors, c.waits, c.rows = object{}, object{}, map[string]object{}, map[string][]object{}
}

// RoundTrip implements [http.RoundTripper].
func (c *cluster) RoundTrip(req *http.Request) (*http.Response, error) {
	var body call
	if req.Method == http.MethodPost {
		if err := json.NewDecoder(req.Body).Decode(&body); err != nil {
			return nil, err
		}
	}
	verb, ready := strings.Split(req.URL.Path, "/")[2], chan struct{}(nil)
	if verb == "claim_batch" {
		ready = c.ready
	}
	if body.Wait > 0 {
		select {
		case <-ready:
		case <-req.Context().Done():
			return nil, req.Context().Err()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	recorder := httptest.NewRecorder()
	err := json.NewEncoder(recorder).Encode(c.respond(verb, body))
	return recorder.Result(), err
}

func (c *cluster) respond(verb string, body call) object {
	const day = 86_400_000
	switch verb {
	case "claim_batch":
		if body.Wait == 0 {
			break
		}
		if c.runs++; c.runs > runsMax {
			return c.giveUp("the job has run %d times without an end: let a message end its loop, or use Server", runsMax)
		}
		return object{"items": []object{{
			"work_id": "test", "queue": "default", "work_type": "test", "payload": c.payload, "priority": 50,
			"attempt": 1, "max_attempts": maxAttempts, "token": c.runs, "lease_ms": day, "lease_expires_in_ms": day,
		}}}
	case "saved":
		return object{
			"steps": c.steps, "errors": c.errors, "waits": c.waits, "step_attempts": maxAttempts,
			"checkpoint": c.checkpoint, "number": c.checkpointNumber, "restarts": c.restarts,
		}
	case "save":
		if body.Step == "" {
			c.checkpoint, c.checkpointNumber = body.Value, body.Number
		} else if body.Error != nil {
			var saved object
			_ = json.Unmarshal(body.Error, &saved)
			delete(saved, "retry_in_ms")
			c.errors[body.Step] = saved
		} else {
			c.steps[body.Step] = body.Value
		}
	case "proceed":
		return c.proceed(body)
	case "children":
		return c.addChildren(body)
	case "wait":
		return c.wait(body)
	case "restart":
		c.clear()
		c.checkpoint, c.restarts = body.Value, c.restarts+1
		c.ready <- struct{}{}
	case "release":
		if body.Reason == "" { // The handler has returned Snooze.
			c.stop()
		} else {
			c.ready <- struct{}{}
		}
	case "complete_batch":
		c.result = body.Items[0].Result
		c.omitted = body.Items[0].Omitted
		c.stop()
		return object{"items": []object{{}}}
	case "fail":
		_ = json.Unmarshal(body.Error, &c.failure)
		c.stop()
	}
	return object{}
}

func (c *cluster) giveUp(format string, args ...any) object {
	c.mistake = fmt.Errorf(format, args...)
	c.stop()
	return object{"status": "waiting"}
}

// proceed allows a new call only if the run has repeated all steps, sets of children and receives that took a message.
func (c *cluster) proceed(body call) object {
	if body.Save != nil {
		c.steps[body.Save.Step] = body.Save.Value
	}
	var missed []string
	for key := range c.begun {
		if !body.CaughtUp && !slices.Contains(body.Called, key) {
			missed = append(missed, key[1])
		}
	}

	step := [2]string{"step", body.Step}
	switch {
	case len(missed) == 0 || c.begun[step]:
		if body.Step != "" {
			c.begun[step] = true
		}
		return object{"status": "allowed", "caught_up": len(missed) == 0}
	case body.KeepLease:
		return object{"status": "held"}
	}
	c.giveUp("the job has left its path: an earlier run called %s, and this run hasn't", slices.Min(missed))
	return object{"status": "stopped"}
}

func (c *cluster) addChildren(body call) object {
	c.begun[[2]string{"wait", body.Name}] = true
	rows := c.rows[body.Name]
	for _, item := range body.Items {
		row := object{"index": len(rows), "work_id": fmt.Sprint(body.Name, "-", len(rows)), "state": "completed"}
		if run := c.children[item.Type]; run == nil {
			c.giveUp("the job calls the task %s: pass Child for it", item.Type)
		} else if result, err := run(item.Payload); err != nil {
			row["state"], row["error"] = "failed", err.Error()
		} else if data, reason := encode.Result(result); reason != "" {
			row["omitted"] = true
			row["omitted_reason"] = fmt.Sprintf("the result of child %d is omitted: %s", len(rows), reason)
		} else {
			row["result"] = data
		}
		rows = append(rows, row)
	}
	c.rows[body.Name] = rows
	return object{"added": len(rows), "total": body.Total}
}

// wait suspends the job once, so that the handler replays, and then ends the wait.
func (c *cluster) wait(body call) object {
	if c.waits[body.Name] == nil && !body.KeepLease {
		c.waits[body.Name] = object{"status": "waiting"}
		c.ready <- struct{}{}
		return c.waits[body.Name]
	}
	state := object{"status": "signalled", "read": true}
	rows, isSet := c.rows[body.Name]
	oldest := slices.IndexFunc(c.mailbox, func(m message) bool { return slices.Contains(body.Topics, m.Topic) })
	switch {
	case isSet:
		failed := len(slices.DeleteFunc(slices.Clone(rows), func(row object) bool { return row["state"] != "failed" }))
		state["value"] = object{"total": len(rows), "completed": len(rows) - failed, "failed": failed, "items": append([]object{}, rows...)}
	case oldest >= 0:
		c.begun[[2]string{"wait", body.Name}] = true
		state["value"], c.mailbox = c.mailbox[oldest], slices.Delete(slices.Clone(c.mailbox), oldest, oldest+1)
	case body.Timeout != nil:
		state["status"] = "timed_out"
	default:
		return c.giveUp("the job would wait for %s for ever: pass Message", body.Name)
	}
	c.waits[body.Name] = state
	return state
}
