package quorate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const (
	errorBytesMax  = 16 << 10
	reasonStopping = "the worker was stopping"
)

// An encodedResult is a handler's result as JSON, or else the reason why it is omitted.
type encodedResult struct {
	data    json.RawMessage
	omitted string
}

// A completion waits for the next complete_batch.
type completion struct {
	ID      string          `json:"work_id"`
	Token   int64           `json:"token"`
	Result  json.RawMessage `json:"result,omitempty"`
	Omitted string          `json:"result_omitted,omitempty"`
	stored  chan bool
}

// report sends the attempt's outcome: a release with the fields in unstarted, the error, or else the result.
func (a *attempt) report(result encodedResult, err error, unstarted fields) {
	isHeld := a.held.Err() == nil // A loss sets isRevoked first, so read that later.
	switch verdict := verdictOf(err); {
	case a.isRevoked.Load():
		a.pool.confirmStop(&a.job)
	case !isHeld:
	case unstarted != nil:
		unstarted["unstarted"] = true
		a.settle("release", unstarted, nil)
	case err == nil:
		a.complete(result.data, result.omitted)
	case verdict.snooze:
		body := fields{"delay_ms": millis(*verdict.delay)}
		if verdict.pausesQueue {
			body["pause_queue_ms"] = max(millis(*verdict.delay), 1)
		}
		a.settle("release", body, nil)
	case context.Cause(a.ctx) == ErrShutdown && !verdict.final && a.job.MaxAttempts > 1:
		a.settle("release", fields{"reason": reasonStopping}, nil)
	default:
		a.fail(err, verdict)
	}
}

// confirmStop tells the servers that nothing runs for a cancelled or lost job, so that the jobs behind it may start.
// They respond with stale_token. If they can't be reached, the end of the lease has the same effect.
func (p *pool) confirmStop(job *JobInfo) {
	ctx, cancel := context.WithTimeout(p.calling, exitTimeout)
	defer cancel()
	_ = p.client.call(ctx, post("/work/release", fields{"work_id": job.ID, "token": job.Token}), nil)
}

// complete completes the job. The work is done, so a result that can't be stored is omitted.
func (a *attempt) complete(data json.RawMessage, omitted string) {
	if string(data) == "null" {
		data = nil
	}

	isStored, err := a.sendCompletion(data, omitted)
	if err != nil && data != nil {
		omitted = fmt.Sprintf("the server rejected it (%s). Return valid JSON of up to 256 KiB, nested at most 120 levels deep", rejection(err).Code)
		isStored, err = a.sendCompletion(nil, omitted)
	}

	if err != nil {
		a.fail(fmt.Errorf("the servers rejected the completion: %w", err), Verdict{final: true})
	} else if isStored && omitted != "" {
		a.log().Warn("the job has completed, but its result is omitted", "reason", omitted)
	}
}

// sendCompletion returns only a permanent rejection as an error.
func (a *attempt) sendCompletion(result json.RawMessage, omitted string) (isStored bool, err error) {
	item := completion{a.job.ID, a.job.Token, result, omitted, make(chan bool, 1)}
	a.pool.completions <- item
	if <-item.stored {
		return true, nil
	}

	// Alone, the job gets its own error, and no other job's result is in its way.
	body := fields{"result": result}
	if omitted != "" {
		body = fields{"result_omitted": omitted}
	}
	var response struct{ Status string }
	err = a.repeatReport("complete", body, &response)
	return response.Status != "", err
}

func (a *attempt) fail(err error, verdict Verdict) {
	message := describe(err)
	if errors.Is(a.ctx.Err(), context.DeadlineExceeded) {
		message = "the job's timeout was reached: " + message
	} else if context.Cause(a.ctx) == ErrShutdown {
		message = reasonStopping + ": " + message
	}
	message = cut(a.client.access.mask(message), errorBytesMax)
	body := fields{"error": message, "retry": !verdict.final}
	if verdict.delay != nil {
		body["retry_in_ms"] = millis(*verdict.delay)
	}
	if forget := a.workflow.forgettable(err); len(forget) > 0 {
		body["forget"] = forget
	}
	var response struct {
		Status      string
		LastAttempt bool `json:"last_attempt"`
	}
	if a.settle("fail", body, &response); response.Status == "failed" || response.LastAttempt {
		a.log().Error("job failed permanently", "error", message)
	} else if response.Status != "" {
		a.log().Warn("attempt failed; the job will be retried", "error", message)
	}
}

// settle sends a report, and warns if the servers reject it.
func (a *attempt) settle(verb string, body fields, out any) {
	if err := a.repeatReport(verb, body, out); err != nil {
		a.log().Warn("the servers rejected the outcome", "error", err)
	}
}

// repeatReport repeats a report until a server accepts it or the lease ends. It returns only a permanent rejection.
func (a *attempt) repeatReport(verb string, body fields, out any) error {
	ctx, cancel := a.pool.untilExit()
	defer cancel()
	for {
		err := a.client.call(ctx, a.post(verb, body), out)
		if err == nil {
			return nil
		}
		isLost := rejection(err).Code == "stale_token" || rejection(err).Code == "not_found"
		// A rejected token ends the worker, which then must not wait for the lease.
		isLockedOut := rejection(err).Code == "unauthorized" && a.pool.claiming.Err() != nil
		if isLost || isLockedOut || isTransient(err) && (a.held.Err() != nil || !sleep(ctx, retryDelay)) {
			a.log().Warn("can't report the outcome; the job may run again", "error", err)
			return nil
		}
		if !isTransient(err) {
			return err
		}
	}
}

// untilExit returns a context for a report. It ends shortly after the drain timeout.
func (p *pool) untilExit() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(p.calling)
	stop := context.AfterFunc(p.handling, func() {
		sleep(ctx, exitTimeout)
		cancel()
	})
	return ctx, func() {
		stop()
		cancel()
	}
}

// sendCompletions completes all waiting jobs with one request, again and again.
func (p *pool) sendCompletions(ctx context.Context) {
	for {
		var batch []completion
		select {
		case item := <-p.completions:
			batch = append(batch, item)
		case <-ctx.Done():
			return
		}
		for size, isEmpty := len(batch[0].Result), false; !isEmpty && len(batch) < batchItemsMax && size < batchBytes; {
			select {
			case item := <-p.completions:
				batch, size = append(batch, item), size+len(item.Result)
			default:
				isEmpty = true
			}
		}
		var response struct{ Items []struct{ Code string } }
		req := post("/work/complete_batch", fields{"items": batch})
		req.failsWhenFull = true
		// After a failure, each job repeats its own report.
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		err := p.client.call(limited, req, &response)
		cancel()
		for i, item := range batch {
			item.stored <- err == nil && i < len(response.Items) && response.Items[i].Code == ""
		}
	}
}
