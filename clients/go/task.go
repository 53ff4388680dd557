package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

// A request has at most this many items, and ends once they have this many bytes.
const batchItemsMax, batchBytes = 1000, 1 << 20

// Task is a type of job with the arguments A and the result R, which encoding/json converts. Its name is the job's
// work_type and its arguments are the payload, so other languages can enqueue and run the same task.
type Task[A, R any] struct {
	name    string
	options []Option
}

// NewTask declares a task. The options apply to all jobs that this value enqueues. A job's type can't have a colon, so
// the name "email:deliver" becomes "email.deliver".
func NewTask[A, R any](name string, options ...Option) Task[A, R] {
	return Task[A, R]{strings.ReplaceAll(name, ":", "."), slices.Clone(options)}
}

// Name returns the task's name.
func (t Task[A, R]) Name() string { return t.name }

// NewJob describes a job with the result R, for [AddBatch], [Call] and [Gather].
type NewJob[R any] struct {
	spec jobSpec
	err  error
}

// Job describes a job of the task. If the job is invalid, the call that adds it returns the error.
func (t Task[A, R]) Job(args A, options ...Option) NewJob[R] {
	spec := t.spec(options)
	var err error
	if spec.Payload, err = marshal(args); err != nil {
		return NewJob[R]{err: fmt.Errorf("quorate: can't encode the arguments of the task %q: %w", t.name, err)}
	}
	if spec.OnDuplicate != "" && spec.Unique == "" {
		spec.Unique = uniqueKey(spec.Payload)
	}
	spec.fitTraceTags(0)
	return NewJob[R]{spec, spec.validate()}
}

func (t Task[A, R]) spec(options []Option) jobSpec {
	spec := jobSpec{Type: t.name, Queue: "default"}
	for _, option := range slices.Concat(t.options, options) {
		option(&spec)
	}
	return spec
}

// ContextTags returns an option with the tags of [Config].Tags, for [Task.AddTx] and [Task.OutboxJSON], which have no
// client. The job's own tags override them.
func (c *Client) ContextTags(ctx context.Context) Option {
	var tags map[string]string
	if c.config.Tags != nil {
		tags = c.config.Tags(ctx)
	}
	return func(s *jobSpec) {
		if own := s.Tags; len(tags) > 0 {
			s.Tags = tags
			Tags(own)(s)
		}
	}
}

// specsOf returns the jobs' specs, with the tags of the client's hook. The server adds reserved tags of its own.
func specsOf[R any](ctx context.Context, c *Client, jobs []NewJob[R], reserved int) ([]jobSpec, error) {
	specs, addTags := make([]jobSpec, len(jobs)), c.ContextTags(ctx)
	for i, job := range jobs {
		if job.err != nil {
			return nil, job.err
		}
		specs[i] = job.spec
		addTags(&specs[i])
		specs[i].fitTraceTags(reserved)
	}
	return specs, nil
}

// firstPage returns the jobs that fit into one request.
func firstPage(specs []jobSpec) []jobSpec {
	count := 0
	for size := 0; count < min(len(specs), batchItemsMax) && size < batchBytes; count++ {
		spec := &specs[count]
		size += len(spec.Payload) + len(spec.Unique) + len(spec.Group) + len(spec.Share) + 128*(len(spec.Tags)+len(spec.DependsOn))
	}
	return specs[:count]
}

// Added is a job in the cluster.
type Added[R any] struct {
	// ID is the job's id. If a unique job was merged, it is the id of the existing job.
	ID string
	// Duplicate is true if the job already existed. That includes a retry after a lost response.
	Duplicate bool
	client    *Client
}

// Add enqueues a job. When it returns without an error, a majority of the servers has stored the job.
// Concurrent calls share requests, but succeed or fail separately.
func (t Task[A, R]) Add(ctx context.Context, c *Client, args A, options ...Option) (Added[R], error) {
	specs, err := specsOf(ctx, c, []NewJob[R]{t.Job(args, options...)}, 0)
	if err != nil {
		return Added[R]{}, err
	}
	specs[0].ID = cmp.Or(specs[0].ID, newID())
	var result addResult
	if err := c.call(ctx, post("/work/add_batch", &specs[0]), &result); err != nil {
		return Added[R]{}, err
	}
	return Added[R]{result.ID, result.Duplicate, c}, nil
}

// Added returns the task's job with this id, to wait for its result.
func (t Task[A, R]) Added(c *Client, id string) Added[R] { return Added[R]{ID: id, client: c} }

// AddBatch enqueues jobs in order, in atomic requests of up to 1,000 jobs and about 1 MiB. After an error, it also
// returns the jobs of the earlier requests.
func AddBatch[R any](ctx context.Context, c *Client, jobs []NewJob[R]) ([]Added[R], error) {
	specs, err := specsOf(ctx, c, jobs, 0)
	if err != nil {
		return nil, err
	}
	added := make([]Added[R], 0, len(specs))
	for len(added) < len(specs) {
		page := firstPage(specs[len(added):])
		for i := range page {
			page[i].ID = cmp.Or(page[i].ID, newID())
		}
		var response struct{ Items []addResult }
		if err := c.call(ctx, post("/work/add_batch", fields{"items": page, "atomic": true}), &response); err != nil {
			return added, atItem(err, len(added), len(specs))
		}
		if len(response.Items) != len(page) {
			return added, fmt.Errorf("%w: the response has %d items instead of %d", ErrOutcomeUnknown, len(response.Items), len(page))
		}
		offset := len(added)
		for _, item := range response.Items {
			if item.Code != "" {
				return added, atItem(&item.APIError, offset, len(specs))
			}
			added = append(added, Added[R]{item.ID, item.Duplicate, c})
		}
	}
	return added, nil
}

// atItem makes the error of an item count from the caller's first job instead of from the page's.
func atItem(err error, offset, total int) error {
	e := rejection(err)
	if index, ok := e.Details["index"].(float64); ok {
		inPage := fmt.Sprintf("items[%d]", int(index))
		field, _ := e.Details["field"].(string)
		e.Message = strings.TrimPrefix(e.Message, inPage+": ")
		e.Details["field"], e.Details["index"] = strings.TrimPrefix(field, inPage+"."), index+float64(offset)
		if total > 1 {
			e.Message = fmt.Sprintf("job %d: %s", int(index)+offset, e.Message)
		}
	}
	return err
}

// Result waits until the job has finished or the context ends. It returns a [*JobError] unless the job completes,
// and [ErrResultLost] if the result is omitted or no longer stored.
// Meanwhile, it logs each failed attempt as a warning to [log/slog.Default].
// If the cluster doesn't know the id, the outbox's relay gets five seconds to add it.
func (a Added[R]) Result(ctx context.Context) (result R, err error) {
	status, err := a.client.awaitEnd(ctx, a.ID)
	if err != nil {
		return result, err
	}
	if status.State != "completed" {
		return result, &JobError{status}
	}
	if status.ResultOmitted != "" {
		return result, fmt.Errorf("%w: job %s omitted it: %s", ErrResultLost, a.ID, status.ResultOmitted)
	}
	if status.Tombstone && status.Result == nil {
		return result, fmt.Errorf("%w: job %s", ErrResultLost, a.ID)
	}
	return decodeResult[R](a.ID, status.Result)
}

func decodeResult[R any](id string, data json.RawMessage) (result R, err error) {
	if result, err = decode[R](data); err != nil {
		err = fmt.Errorf("quorate: can't decode the result of job %s: %w", id, err)
	}
	return result, err
}

// Schedule says when a recurring job is enqueued. Set either Cron or Every.
type Schedule struct {
	// Cron is "minute hour day month weekday", or a name such as "@daily".
	Cron string
	// TimeZone is the zone of Cron, such as "Europe/Berlin". Default: UTC.
	TimeZone string
	// Every is an interval that counts from the Unix epoch, so time.Hour means every full hour.
	Every time.Duration
	// SkipOverlap skips a run while the previous job is unfinished.
	SkipOverlap bool
}

// SetSchedule creates or replaces a schedule. The cluster enqueues its jobs, so every process may call this at startup.
// It can't move a schedule to another queue: delete the schedule first.
func (t Task[A, R]) SetSchedule(ctx context.Context, c *Client, name string, schedule Schedule, args A, options ...Option) error {
	job := t.Job(args, options...)
	if job.err != nil {
		return job.err
	}
	job.spec.fitTraceTags(1)
	body := struct {
		Cron     string  `json:"cron,omitempty"`
		TimeZone string  `json:"time_zone,omitempty"`
		Every    int64   `json:"every_ms,omitempty"`
		Overlap  string  `json:"overlap,omitempty"`
		Job      jobSpec `json:"job"`
	}{schedule.Cron, schedule.TimeZone, millis(schedule.Every), "", job.spec}
	if schedule.SkipOverlap {
		body.Overlap = "skip"
	}
	return c.Do(ctx, http.MethodPut, "/schedules/"+url.PathEscape(name), body, nil)
}
