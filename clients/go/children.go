package quorate

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"time"
)

// fullDelay is how long a parent is released if there is no space for its children.
const fullDelay = 5 * time.Second

// ChildOption configures [Call], [Gather] and [GatherOutcomes].
type ChildOption func(*childConfig)

type childConfig struct{ timeout time.Duration }

// ChildTimeout cancels the children after d. The call then returns [ErrWaitTimedOut].
func ChildTimeout(d time.Duration) ChildOption { return func(c *childConfig) { c.timeout = d } }

// Call runs a child job, suspends this job until the child has ended, and returns its result. If the child was
// unsuccessful, it returns a [*StepError]. A replay ignores job. A child can't have [ID], [Unique], [Group] or [DependsOn].
func Call[R any](ctx context.Context, name string, job NewJob[R], options ...ChildOption) (result R, err error) {
	children, err := gather(ctx, name, []NewJob[R]{job}, false, options)
	if err != nil {
		return result, err
	}
	results, err := children.Results()
	if err != nil {
		return result, err
	}
	return results[0], nil
}

// Gather is like [Call] for up to a million children, which run in parallel. It waits for all of them, and returns
// their results in order. Every run must pass the same jobs, so compute them deterministically or in a step.
func Gather[R any](ctx context.Context, name string, jobs []NewJob[R], options ...ChildOption) ([]R, error) {
	children, err := gather(ctx, name, jobs, true, options)
	if err != nil {
		return nil, err
	}
	return children.Results()
}

// GatherOutcomes is like [Gather], but unsuccessful children are no error, and it reads the outcomes on demand.
func GatherOutcomes[R any](ctx context.Context, name string, jobs []NewJob[R], options ...ChildOption) (*Children[R], error) {
	return gather(ctx, name, jobs, true, options)
}

// Children is a set of finished child jobs. It is valid until the handler returns.
type Children[R any] struct {
	Total, Completed, Failed, Cancelled, Expired int

	call *call
	// rows is nil unless the wait's value has all of them.
	rows         []childRow
	isMismatched bool
}

// Outcome is how a child has ended.
type Outcome[R any] struct {
	// Index is the child's position in the input.
	Index int
	ID    string
	// State is "completed", "failed", "cancelled" or "expired".
	State  string
	Result R
	// Error has the first 256 bytes of a failed child's error.
	Error string
}

type childRow struct {
	Outcome[json.RawMessage]
	WorkID  string `json:"work_id"`
	Omitted bool
	Reason  string `json:"omitted_reason"`
}

func gather[R any](ctx context.Context, name string, jobs []NewJob[R], hasDigest bool, options []ChildOption) (*Children[R], error) {
	c, err := begin(ctx, "wait", name)
	if err != nil {
		return nil, err
	}
	defer c.finish()
	config := childConfig{timeout: Forever}
	for _, option := range options {
		option(&config)
	}
	deadline := deadlineAfter(config.timeout)
	specs, err := specsOf(ctx, c.client, jobs, 1)
	if err != nil {
		return nil, c.abort(Refuse(err))
	}
	var digest string
	if hasDigest {
		hash := sha256.New()
		for _, spec := range specs {
			fmt.Fprintf(hash, "%s\n%s\n", spec.Type, canonical(spec.Payload))
		}
		digest = hex.EncodeToString(hash.Sum(nil)[:16])
	}
	if err := c.proceedToWait(); err != nil {
		return nil, err
	}
	if earlier, exists := c.history.Load().Waits[name]; !earlier.Read {
		if err := c.addChildren(specs, digest, exists); err != nil {
			return nil, err
		}
	}
	data, err := c.wait(deadline, fields{})
	if _, isTimeout := err.(*timeoutError); isTimeout {
		return nil, c.fail(err)
	} else if err != nil {
		return nil, err
	}
	value, err := decode[struct {
		Children[R]
		Digest string
		Items  []childRow
	}](data)
	if err != nil {
		return nil, c.abort(refusef("%s is the name of a sleep or a receive: give the children another name", name))
	}
	children := &value.Children
	children.call, children.rows = c, value.Items
	children.isMismatched = value.Total != len(jobs) || digest != "" && digest != cmp.Or(value.Digest, digest)
	if value.Completed < value.Total {
		_ = c.fail(nil)
	}
	return children, nil
}

// addChildren adds the missing children. If they don't fit, it releases the job, because they may need its slot.
func (c *call) addChildren(specs []jobSpec, digest string, exists bool) error {
	defer c.idle()()
	var added struct{ Added, Total int }
	// Without items, a page only creates the set or reads its size.
	send := func(items []jobSpec) (bool, error) {
		body := fields{"name": c.name, "total": len(specs), "offset": added.Added, "items": append([]jobSpec{}, items...)}
		if digest != "" {
			body["digest"] = digest
		}
		offset := added.Added
		isAccepted, err := c.write(c.post("children", body), &added)
		return isAccepted, atItem(err, offset, len(specs))
	}
	for !c.holds(c.isOver) {
		isAccepted := false
		err := c.inTurn(func() (err error) {
			if err := cmp.Or(c.check(), c.flush(false)); err != nil {
				return err
			}
			if c.hasUnsaved() {
				// In a shortage, the servers accept the saves of a job that has an unread set.
				if _, err := send(nil); err != nil {
					return err
				}
				if err := c.flush(true); err != nil || c.hasUnsaved() {
					return err
				}
			}
			var page []jobSpec
			if !exists {
				page = firstPage(specs[min(added.Added, len(specs)):])
			}
			if isAccepted, err = send(page); err != nil || isAccepted && (added.Added >= added.Total || !c.isDraining()) {
				return err
			}
			if mayRelease, err := c.mayRelease(); !mayRelease {
				return err
			} else if isAccepted {
				return c.release()
			}
			return c.sendRelease(fields{"reason": "no space for its children", "delay_ms": millis(fullDelay)})
		})
		if err != nil || isAccepted && added.Added >= added.Total {
			return err
		}
		if exists = exists && !isAccepted; !isAccepted {
			c.until(retryDelay, nil)
		}
	}
	return ErrSuspended
}

// Outcomes yields each child's outcome in the order of the input, page by page. An error ends the run: return it.
// A restricted access token gets only the children in its queues.
func (s *Children[R]) Outcomes() iter.Seq2[Outcome[R], error] {
	return func(yield func(Outcome[R], error) bool) {
		for row, err := range s.read("") {
			outcome := Outcome[R]{Index: row.Index, ID: row.WorkID, State: row.State, Error: row.Error}
			if err == nil && row.Omitted {
				err = refusef("%w: %s: %s", ErrResultLost, s.call.name, row.Reason)
			} else if err == nil {
				if outcome.Result, err = decodeResult[R](row.WorkID, row.Result); err != nil {
					err = Refuse(err) // It isn't a StepError, because the child has succeeded.
				}
			}
			if err != nil {
				err = s.call.abort(err)
			}
			if !yield(outcome, err) || err != nil {
				return
			}
		}
	}
}

// Results returns the results of all children, or the [*StepError] of the first unsuccessful child.
func (s *Children[R]) Results() ([]R, error) {
	const hidden = "a child is outside the queues of this access token"
	if s.Completed < s.Total {
		for row, err := range s.read("failed,cancelled,expired") {
			if err != nil {
				return nil, s.call.abort(err)
			} else if row.State != "completed" {
				return nil, &StepError{s.call.name, cmp.Or(row.Error, row.State)}
			}
		}
		return nil, &StepError{s.call.name, hidden}
	}
	results := make([]R, 0, s.Total)
	for outcome, err := range s.Outcomes() {
		if err != nil {
			return nil, err
		}
		results = append(results, outcome.Result)
	}
	if len(results) < s.Total {
		return nil, s.call.abort(refusef("the results of %s are incomplete: %s", s.call.name, hidden))
	}
	return results, nil
}

// read yields at least the rows in these states, or all rows.
func (s *Children[R]) read(states string) iter.Seq2[childRow, error] {
	return func(yield func(childRow, error) bool) {
		c := s.call
		if s.isMismatched {
			yield(childRow{}, refusef("the jobs of %s differ from those of an earlier run. Restore the earlier code. "+
				"Jobs that vary between runs must be computed in a step", c.name))
			return
		}
		query := url.Values{"name": {c.name}, "token": {fmt.Sprint(c.job.Token)}, "limit": {"1000"}}
		if states != "" {
			query.Set("state", states)
		}
		for rows, hasMore := s.rows, s.rows == nil; ; {
			for _, row := range rows {
				if !yield(row, nil) {
					return
				}
			}
			if !hasMore {
				return
			}
			var page struct {
				Items []childRow
				Next  *int
			}
			done := c.busy()
			err := c.repeat(request{method: http.MethodGet, path: "/work/children/" + c.job.ID + "?" + query.Encode()}, &page)
			done()
			if err != nil {
				yield(childRow{}, err)
				return
			}
			if rows, hasMore = page.Items, page.Next != nil; hasMore {
				query.Set("after", fmt.Sprint(*page.Next))
			}
		}
	}
}
