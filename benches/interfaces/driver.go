// The driver of the Go client. feature_times.py describes its arguments and its output. Build it from the client's folder.
package main

import (
	"context"
	"fmt"
	"log"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"quorate.invalid/quorate"
)

const slots = 64

type textArgs struct {
	Text string `json:"text"`
}

type countArgs struct {
	Count int `json:"count"`
}

var (
	action, name, text = os.Args[1], os.Args[2], os.Args[4]
	count              = must(strconv.Atoi(os.Args[3]))

	background = context.Background()
	client     = must(quorate.NewClient(quorate.Config{}))
	noop       = quorate.NewTask[textArgs, int]("noop", quorate.Queue(name))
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

func steps(ctx context.Context, job *quorate.Job[countArgs]) (int, error) {
	sum := 0
	for step := range job.Args.Count {
		value, err := quorate.Step(ctx, fmt.Sprint("step-", step), func(context.Context) (int, error) { return 1, nil })
		if err != nil {
			return 0, err
		}
		sum += value
	}
	return sum, nil
}

func noopJobs(count int, text string) []quorate.NewJob[int] {
	jobs := make([]quorate.NewJob[int], count)
	for index := range jobs {
		jobs[index] = noop.Job(textArgs{text})
	}
	return jobs
}

func parent(ctx context.Context, job *quorate.Job[countArgs]) (int, error) {
	results, err := quorate.Gather(ctx, "children", noopJobs(job.Args.Count, strings.Repeat("x", 78)))
	sum := 0
	for _, result := range results {
		sum += result
	}
	return sum, err
}

func writeLog(_ context.Context, job *quorate.Job[countArgs]) (int, error) {
	// With its time and level, a line has about 90 bytes.
	message := strings.Repeat("x", 44)
	for range job.Args.Count {
		job.Logger().Info(message)
	}
	return job.Args.Count, nil
}

func work() {
	worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: slots, Logs: text == "log"})
	noop.Handle(worker, func(context.Context, *quorate.Job[textArgs]) (int, error) { return 1, nil })
	quorate.NewTask[countArgs, int]("steps", quorate.Queue(name)).Handle(worker, steps)
	quorate.NewTask[countArgs, int]("parent", quorate.Queue(name)).Handle(worker, parent)
	quorate.NewTask[countArgs, int]("log", quorate.Queue(name)).Handle(worker, writeLog)
	check(worker.RunUntilSignal(background))
}

func add() int {
	for range count {
		must(noop.Add(background, client, textArgs{text}))
	}
	return count
}

func addMany() int {
	added := must(quorate.AddBatch(background, client, noopJobs(count, text)))
	return len(added)
}

func result() int {
	sum := 0
	for range count {
		added := must(noop.Add(background, client, textArgs{text}))
		sum += must(added.Result(background))
	}
	return sum
}

func setSchedules() int {
	schedule := quorate.Schedule{Cron: "30 3 * * *", TimeZone: "Europe/Berlin"}
	for number := range count {
		check(noop.SetSchedule(background, client, fmt.Sprint(name, "-", number), schedule, textArgs{text}))
	}
	return count
}

// list counts the jobs or schedules on all pages of a route.
func list(route string, query url.Values) int {
	found := 0
	for {
		var page struct {
			Items     []quorate.JobStatus
			Schedules []struct{ Schedule, Cron string }
			Next      string
		}
		check(client.Do(background, "GET", route+"?"+query.Encode(), nil, &page))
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
		check(client.Do(background, "GET", "/work/logs/"+name+query, nil, &page))
		for _, piece := range page.Pieces {
			lines += strings.Count(piece.Text, "\n")
		}

		if page.Next == nil {
			return lines
		}
		query = fmt.Sprintf("?token=%d&offset=%d", page.Next.Token, page.Next.Offset)
	}
}

var actions = map[string]func() int{
	"add":            add,
	"add-many":       addMany,
	"result":         result,
	"set-schedules":  setSchedules,
	"list-schedules": func() int { return list("/schedules", url.Values{}) },
	"read-log":       readLog,
	"list-state":     func() int { return list("/work/list", url.Values{"queue": {name}, "state": {"completed"}}) },
	"list-tag":       func() int { return list("/work/list", url.Values{"queue": {name}, "tag": {"customer:7"}}) },
}

func main() {
	if action == "work" {
		work()
		return
	}

	must(client.Get(background, "warm-up"))
	began := time.Now()
	items := actions[action]()
	fmt.Println(time.Since(began).Seconds(), items)
}
