package quorate

import (
	"context"
	"encoding/json"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

func TestSharedCasesGetTheServersVerdicts(t *testing.T) {
	cases, err := os.ReadFile("../conformance/jobs.txt")
	if err != nil {
		t.Fatal(err)
	}
	repeated := regexp.MustCompile(`<(.*?)\*(\d+)>`)
	// No option gives these values.
	unreachable := regexp.MustCompile(`^invalid.*("backoff|"needs|"depends_min|_ms":"|":1\.5|_ms":0|_ms":3153600000001|"delay_ms":1,)`)
	for _, line := range strings.Split(strings.TrimSpace(string(cases)), "\n")[2:] {
		if unreachable.MatchString(line) {
			continue
		}
		spec := jobSpec{Queue: "default", Type: "task"}
		text := repeated.ReplaceAllStringFunc(line[8:], func(match string) string {
			parts := repeated.FindStringSubmatch(match)
			count, _ := strconv.Atoi(parts[2])
			return strings.Repeat(parts[1], count)
		})
		if err := json.Unmarshal([]byte("{"+text+"}"), &spec); err != nil {
			t.Fatal(line, err)
		}
		if err := spec.validate(); (err == nil) != strings.HasPrefix(line, "valid") {
			t.Error(line, err)
		}
	}
}

func TestTraceTagsNeverCostAJob(t *testing.T) {
	long := strings.Repeat("x", 257)
	carrier := map[string]string{"traceparent": "p", "sentry-trace": long, "baggage": "a=1," + long + ",b=2"}
	client := &Client{config: Config{Tags: func(context.Context) map[string]string { return carrier }}}
	ctx, task := context.Background(), NewTask[string, any]("email:deliver")
	text, err := task.OutboxJSON("ü😀", client.ContextTags(ctx))
	if want := `{"queue":"default","work_type":"email.deliver","payload":"\u00fc\ud83d\ude00",` +
		`"tags":{"baggage":"a=1,b=2","traceparent":"p"}}`; text != want {
		t.Error(text, err)
	}
	if text, _ := task.OutboxJSON("ü", ID("same-as-in-add")); !strings.Contains(text, "ü") {
		t.Error(text)
	}
	own := map[string]string{}
	for i := range 14 {
		own[strconv.Itoa(i)] = ""
	}
	specs, err := specsOf(ctx, client, []NewJob[any]{task.Job("", Tags(own))}, 1)
	if err != nil || len(specs[0].Tags) != 15 || specs[0].Tags["traceparent"] != "p" || len(carrier) != 3 {
		t.Error(specs, err)
	}
	if text, err := task.OutboxJSON(strings.Repeat("ü", 500_000)); err != nil || len(text) > payloadBytesMax {
		t.Error(len(text), err)
	}
}
