// The driver of the HTTP API and the SQS API, with only the standard library.
// Its first argument is "http" or "sqs"; feature_times.py describes the others and the output.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	slots         = 64
	batchJobsMax  = 1000
	batchBytesMax = 1 << 20
	sqsBatchMax   = 10
	droppedPause  = 20 * time.Millisecond
)

type object = map[string]any

var (
	api, action, name, text = os.Args[1], os.Args[2], os.Args[3], os.Args[5]
	count                   = must(strconv.Atoi(os.Args[4]))

	// The first address is the leader's.
	server = strings.Split(os.Getenv("QUEUE_ADDR"), ",")[0]
	client = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: slots}}
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func newRequest(method, path string, body any) *http.Request {
	var encoded []byte
	if body != nil {
		encoded = must(json.Marshal(body))
	}
	return must(http.NewRequest(method, server+path, bytes.NewReader(encoded)))
}

// send decodes the response into out, unless that is nil.
func send(request *http.Request, out any) {
	response := must(client.Do(request))
	defer response.Body.Close()

	body := must(io.ReadAll(response.Body))
	if response.StatusCode >= 300 {
		log.Fatalf("%s: %s", request.URL.Path, body)
	}
	if out != nil {
		check(json.Unmarshal(body, out))
	}
}

func get(path string, out any) { send(newRequest("GET", path, nil), out) }

func post(path string, body, out any) { send(newRequest("POST", path, body), out) }

func noopJob(text string) object {
	return object{"queue": name, "work_type": "noop", "payload": object{"text": text}}
}

type job struct {
	ID      string `json:"work_id"`
	Type    string `json:"work_type"`
	State   string
	Token   int
	Result  int
	Payload struct {
		Text  string
		Count int
	}
}

func (j job) steps() int {
	request := object{"work_id": j.ID, "token": j.Token, "called": []any{}}
	var save object
	for step := range j.Payload.Count {
		request["step"] = fmt.Sprint("step-", step)
		post("/work/proceed", request, nil)

		save = object{"step": request["step"], "value": 1}
		request = object{"work_id": j.ID, "token": j.Token, "caught_up": true, "save": save}
	}

	post("/work/save", object{"work_id": j.ID, "token": j.Token, "step": save["step"], "value": 1}, nil)
	return j.Payload.Count
}

// parent returns the sum of the children's results, or false if the job now waits for them.
func (j job) parent() (int, bool) {
	total := j.Payload.Count
	for offset := 0; offset < total; {
		items := slices.Repeat([]object{noopJob(strings.Repeat("x", 78))}, min(batchJobsMax, total-offset))
		page := object{"work_id": j.ID, "token": j.Token, "name": "children", "total": total, "offset": offset, "items": items}
		var response struct{ Added int }
		post("/work/children", page, &response)
		offset = response.Added
	}

	var wait struct{ Status string }
	post("/work/wait", object{"work_id": j.ID, "token": j.Token, "name": "children", "workflow": true}, &wait)
	if wait.Status == "waiting" {
		return 0, false
	}

	sum, query := 0, ""
	for {
		var page struct {
			Items []struct{ Result int }
			Next  *int
		}
		get("/work/children/"+j.ID+query, &page)
		for _, child := range page.Items {
			sum += child.Result
		}

		if page.Next == nil {
			return sum, true
		}
		query = fmt.Sprint("?after=", *page.Next)
	}
}

// sendLogs repeats the pieces that the servers drop.
func sendLogs(pieces []object) {
	for len(pieces) > 0 {
		var response struct{ Items []struct{ Status string } }
		post("/work/logs", object{"items": pieces}, &response)

		var dropped []object
		for index, receipt := range response.Items {
			if receipt.Status == "dropped" {
				dropped = append(dropped, pieces[index])
			}
		}
		if len(dropped) > 0 {
			time.Sleep(droppedPause)
		}
		pieces = dropped
	}
}

// work claims a job for each slot, and sends their logs and results together.
func work() {
	for {
		var claimed struct{ Items []job }
		post("/work/claim_batch", object{"node_id": name, "queues": []string{name}, "max": slots, "wait_ms": 20_000}, &claimed)

		var logs, completions []object
		for _, j := range claimed.Items {
			result, isDone := 1, true
			switch j.Type {
			case "steps":
				result = j.steps()
			case "parent":
				result, isDone = j.parent()
			case "log":
				result = j.Payload.Count
				output := strings.Repeat(strings.Repeat("x", 89)+"\n", result)
				logs = append(logs, object{"work_id": j.ID, "token": j.Token, "offset": 0, "text": output, "last": true})
			}
			if isDone {
				completions = append(completions, object{"work_id": j.ID, "token": j.Token, "result": result})
			}
		}

		sendLogs(logs)
		if len(completions) > 0 {
			post("/work/complete_batch", object{"items": completions}, nil)
		}
	}
}

func add() int {
	for range count {
		post("/work/add", noopJob(text), nil)
	}
	return count
}

func addMany() int {
	jobs := slices.Repeat([]object{noopJob(text)}, count)
	for batch := range slices.Chunk(jobs, min(batchJobsMax, batchBytesMax/len(text))) {
		post("/work/add_batch", object{"items": batch}, nil)
	}
	return count
}

func result() int {
	sum := 0
	for range count {
		var added, finished job
		post("/work/add", noopJob(text), &added)
		get("/work/get/"+added.ID+"?wait_ms=20000", &finished)
		sum += finished.Result
	}
	return sum
}

func setSchedules() int {
	schedule := object{"cron": "30 3 * * *", "time_zone": "Europe/Berlin", "job": noopJob(text)}
	for number := range count {
		send(newRequest("PUT", fmt.Sprint("/schedules/", name, "-", number), schedule), nil)
	}
	return count
}

// list counts the jobs or schedules on all pages of a route.
func list(route string, query url.Values) int {
	found := 0
	for {
		var page struct {
			Items     []job
			Schedules []struct{ Schedule, Cron string }
			Next      string
		}
		get(route+"?"+query.Encode(), &page)
		found += len(page.Items) + len(page.Schedules)

		if page.Next == "" {
			return found
		}
		query.Set("after", page.Next)
	}
}

func readLog() int {
	lines, query := 0, ""
	for {
		var page struct {
			Pieces []struct{ Text string }
			Next   *struct{ Token, Offset int }
		}
		get("/work/logs/"+name+query, &page)
		for _, piece := range page.Pieces {
			lines += strings.Count(piece.Text, "\n")
		}

		if page.Next == nil {
			return lines
		}
		query = fmt.Sprintf("?token=%d&offset=%d", page.Next.Token, page.Next.Offset)
	}
}

func backup() int {
	response := must(client.Get(server + "/admin/backup"))
	defer response.Body.Close()

	file := must(os.Create(name))
	must(io.Copy(file, response.Body))
	check(file.Sync())
	return count
}

// sqs makes an unsigned call, which an open cluster accepts.
func sqs(operation string, body object, out any) {
	body["QueueUrl"] = name
	request := newRequest("POST", "/", body)
	request.Header.Set("Content-Type", "application/x-amz-json-1.0")
	request.Header.Set("X-Amz-Target", "AmazonSQS."+operation)
	send(request, out)
}

func sqsReceive(batchSize int) {
	for {
		var received struct {
			Messages []struct{ Body, ReceiptHandle string }
		}
		sqs("ReceiveMessage", object{"MaxNumberOfMessages": batchSize, "WaitTimeSeconds": 20}, &received)

		var entries []object
		for index, message := range received.Messages {
			entries = append(entries, object{"Id": strconv.Itoa(index), "ReceiptHandle": message.ReceiptHandle})
		}
		if len(entries) > 0 {
			sqs("DeleteMessageBatch", object{"Entries": entries}, nil)
		}
	}
}

func sqsWork() {
	var receivers sync.WaitGroup
	for free := slots; free > 0; free -= sqsBatchMax {
		receivers.Go(func() { sqsReceive(min(free, sqsBatchMax)) })
	}
	receivers.Wait()
}

func sqsAdd() int {
	for range count {
		sqs("SendMessage", object{"MessageBody": text}, nil)
	}
	return count
}

func sqsAddMany() int {
	for sent := 0; sent < count; sent += sqsBatchMax {
		var entries []object
		for index := range min(sqsBatchMax, count-sent) {
			entries = append(entries, object{"Id": strconv.Itoa(index), "MessageBody": text})
		}
		sqs("SendMessageBatch", object{"Entries": entries}, nil)
	}
	return count
}

var workers = map[string]func(){"http": work, "sqs": sqsWork}

var actions = map[string]map[string]func() int{
	"http": {
		"add":            add,
		"add-many":       addMany,
		"result":         result,
		"set-schedules":  setSchedules,
		"list-schedules": func() int { return list("/schedules", url.Values{}) },
		"read-log":       readLog,
		"list-state":     func() int { return list("/work/list", url.Values{"queue": {name}, "state": {"completed"}}) },
		"list-tag":       func() int { return list("/work/list", url.Values{"queue": {name}, "tag": {"customer:7"}}) },
		"backup":         backup,
	},
	"sqs": {"add": sqsAdd, "add-many": sqsAddMany},
}

func main() {
	if action == "work" {
		workers[api]()
		return
	}

	get("/work/get/warm-up", nil)
	began := time.Now()
	items := actions[api][action]()
	fmt.Println(time.Since(began).Seconds(), items)
}
