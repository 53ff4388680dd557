package quorate_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// It isn't parallel, because it replaces the default logger.
func TestResultReportsEachFailedAttemptOnce(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := quoratetest.Server(t)
	added := must(quorate.NewTask[any, any]("task").Add(ctx, client, nil, quorate.ID("flaky")))
	fail := func(message string, retryIn time.Duration) {
		var claim struct{ Work struct{ Token int64 } }
		must(0, client.Do(ctx, http.MethodPost, "/work/claim", map[string]any{"node_id": "w", "wait_ms": 10_000}, &claim))
		report := map[string]any{"work_id": added.ID, "token": claim.Work.Token, "error": message, "retry_in_ms": retryIn.Milliseconds()}
		must(0, client.Do(ctx, http.MethodPost, "/work/fail", report, nil))
	}
	fail("first\nits stack", 0)
	fail("second", time.Hour)

	var output strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&output, nil)))
	short, cancelShort := context.WithTimeout(ctx, 3*time.Second)
	defer cancelShort()
	_, err := added.Result(short)

	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), `attempt 2 failed with "second"`) {
		t.Error(err)
	}
	for _, want := range []string{
		`WARN msg="attempt 1 of 25 failed; the next one has begun" job_id=flaky error=first` + "\n",
		`WARN msg="attempt 2 of 25 failed; the next one is due in 59m`,
	} {
		if strings.Count(output.String(), want) != 1 {
			t.Errorf("the log must have %q once:\n%s", want, &output)
		}
	}
}
