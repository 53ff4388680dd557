package quorate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

const (
	// A wait for a job's end polls in slices that double, because a failed attempt doesn't end a poll.
	sliceMin, sliceMax = time.Second, 15 * time.Second
	// lastLookMargin is how long before its deadline a wait reads the job once more.
	lastLookMargin = 250 * time.Millisecond
	// relayTimeout is how long the outbox's relay gets to add a job.
	relayTimeout = 5 * time.Second
)

// jobDetails is a job's status with the history of its attempts.
type jobDetails struct {
	JobStatus
	MaxAttempts int   `json:"max_attempts"`
	ReadyIn     int64 `json:"ready_in_ms"`
	Attempts    []pastAttempt
}

type pastAttempt struct {
	Attempt    int
	Token      int64
	End, Error string
}

// problem returns the first line of the attempt's error, or "" unless it has failed or was lost.
func (a pastAttempt) problem() string {
	fallback := map[string]string{"failed": "no message", "expired": "its lease expired", "worker_down": "its worker died"}[a.End]
	if fallback == "" {
		return ""
	}
	line, _, _ := strings.Cut(strings.TrimSpace(a.Error), "\n")
	return cmp.Or(line, fallback)
}

// awaitEnd waits until a job has finished, and warns of its failed attempts meanwhile.
func (c *Client) awaitEnd(ctx context.Context, id string) (*JobStatus, error) {
	var lastFailed pastAttempt
	for begun, slice := time.Now(), sliceMin; ; {
		job, err := c.get(ctx, id, beforeDeadline(ctx, slice))
		switch {
		case rejection(err).Code == "not_found":
			if time.Since(begun) > relayTimeout || !sleep(ctx, 100*time.Millisecond) {
				return nil, fmt.Errorf("waiting for job %s, which an outbox may still hold, or have merged or rejected: %w", id, err)
			}
		case err != nil && lastFailed.problem() != "":
			return nil, fmt.Errorf("waiting for job %s, whose attempt %d failed with %q: %w", id, lastFailed.Attempt, lastFailed.problem(), err)
		case err != nil:
			return nil, fmt.Errorf("waiting for job %s: %w", id, err)
		case job.Finished():
			return &job.JobStatus, nil
		default:
			lastFailed = job.warnOfFailures(ctx, lastFailed)
			slice = min(2*slice, sliceMax)
			sleep(ctx, backoffMin) // A server that is shutting down responds at once.
		}
	}
}

// beforeDeadline shortens a slice, so that the error of a timeout can name the latest failure.
func beforeDeadline(ctx context.Context, slice time.Duration) time.Duration {
	deadline, hasDeadline := ctx.Deadline()
	if left := time.Until(deadline) - lastLookMargin; hasDeadline && left > 0 {
		return min(slice, left)
	}
	return slice
}

// warnOfFailures logs the failed attempts that followed last, and returns the latest of all.
func (j *jobDetails) warnOfFailures(ctx context.Context, last pastAttempt) pastAttempt {
	for i, attempt := range j.Attempts {
		if attempt.Token <= last.Token || attempt.problem() == "" {
			continue
		}
		last = attempt

		next := "is due now"
		if i < len(j.Attempts)-1 {
			next = "has begun"
		} else if j.ReadyIn > 0 {
			next = fmt.Sprint("is due in ", fromMillis(j.ReadyIn).Round(100*time.Millisecond))
		}
		message := fmt.Sprintf("attempt %d of %d failed; the next one %s", attempt.Attempt, j.MaxAttempts, next)
		slog.WarnContext(ctx, message, "job_id", j.ID, "error", attempt.problem())
	}
	return last
}
