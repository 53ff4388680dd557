package quorate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

const tagsMax, tagBytesMax, payloadBytesMax, payloadDepthMax = 16, 256, 1 << 20, 125

var (
	idPattern    = regexp.MustCompile(`^[\w.:-]{1,128}$`)
	queuePattern = regexp.MustCompile(`^[\w.-]{1,128}$`)
	typePattern  = regexp.MustCompile(`^[\w.-]{1,64}$`)
	keyPattern   = regexp.MustCompile(`^[^\x00-\x1f\x7f]*$`)
)

// Option configures a job. The options of a call override those of its task.
type Option func(*jobSpec)

// jobSpec is the body of POST /work/add.
type jobSpec struct {
	ID          string            `json:"work_id,omitempty"`
	Queue       string            `json:"queue"`
	Type        string            `json:"work_type"`
	Payload     json.RawMessage   `json:"payload"`
	Priority    *int              `json:"priority,omitempty"`
	Delay       int64             `json:"delay_ms,omitempty"`
	RunAt       int64             `json:"run_at_ms,omitempty"`
	MaxAttempts *int              `json:"max_attempts,omitempty"`
	Backoff     fields            `json:"backoff,omitempty"`
	Lease       int64             `json:"lease_ms,omitempty"`
	Timeout     int64             `json:"run_max_ms,omitempty"`
	ExpiresIn   int64             `json:"expires_in_ms,omitempty"`
	DependsOn   []string          `json:"depends_on,omitempty"`
	Group       string            `json:"group,omitempty"`
	Share       string            `json:"share,omitempty"`
	Cost        *int              `json:"cost,omitempty"`
	Tags        map[string]string `json:"tags,omitempty"`
	Unique      string            `json:"unique,omitempty"`
	OnDuplicate OnDuplicate       `json:"on_duplicate,omitempty"`
}

// ID sets the job's id. Adding the same job with the same id again has no effect.
func ID(id string) Option { return func(s *jobSpec) { s.ID = id } }

// Queue sets the job's queue. Default: "default".
func Queue(name string) Option { return func(s *jobSpec) { s.Queue = name } }

// Priority sets the job's priority, from 0 to 100. Higher priorities run first. Default: 50.
func Priority(priority int) Option { return func(s *jobSpec) { s.Priority = &priority } }

// Delay postpones the job.
func Delay(d time.Duration) Option { return func(s *jobSpec) { s.Delay, s.RunAt = millis(d), 0 } }

// RunAt postpones the job until a time.
func RunAt(t time.Time) Option {
	return func(s *jobSpec) { s.Delay, s.RunAt = 0, max(t.UnixMilli(), 0) }
}

// MaxAttempts sets the job's number of attempts, from 1 to 1,000. Default: that of its queue, or else 25.
func MaxAttempts(n int) Option { return func(s *jobSpec) { s.MaxAttempts = &n } }

// Backoff sets the delay after the first failed attempt, which then doubles up to limit. Default: 1 second and 5 minutes.
func Backoff(initial, limit time.Duration) Option {
	return func(s *jobSpec) { s.Backoff = fields{"initial_ms": millis(initial), "max_ms": millis(limit)} }
}

// Lease sets how long the job stays with a worker that can't reach the cluster. Default: that of its queue, or else 30 seconds.
func Lease(d time.Duration) Option { return func(s *jobSpec) { s.Lease = millis(d) } }

// Timeout limits the time of each attempt. The handler's context has a deadline up to a second earlier.
func Timeout(d time.Duration) Option { return func(s *jobSpec) { s.Timeout = millis(d) } }

// ExpiresIn ends the job as expired unless a worker claims it within this time after the add. It must end after the job is due.
func ExpiresIn(d time.Duration) Option { return func(s *jobSpec) { s.ExpiresIn = max(millis(d), 1) } }

// DependsOn blocks the job until these jobs have completed.
func DependsOn(ids ...string) Option { return func(s *jobSpec) { s.DependsOn = ids } }

// Group runs the jobs with the same name one at a time, in order.
func Group(name string) Option { return func(s *jobSpec) { s.Group = name } }

// Share names the job's tenant. Tenants take turns, and a queue can limit each of them.
func Share(name string) Option { return func(s *jobSpec) { s.Share = name } }

// Cost sets how much each start of the job counts towards the rates of its queue and its share. Default: 1.
func Cost(cost int) Option { return func(s *jobSpec) { s.Cost = &cost } }

// Tags adds tags, by which you can find the job.
func Tags(tags map[string]string) Option {
	return func(s *jobSpec) {
		merged := make(map[string]string, len(s.Tags)+len(tags))
		maps.Copy(merged, s.Tags)
		maps.Copy(merged, tags)
		s.Tags = merged
	}
}

// OnDuplicate says when a unique job is merged into an existing job with the same queue, task and key.
type OnDuplicate string

const (
	// Skip merges into any unfinished job.
	Skip OnDuplicate = "skip"
	// Follow merges only into a job that hasn't started.
	Follow OnDuplicate = "follow"
	// Replace is like Follow, and gives the existing job the new arguments, cost and delay.
	Replace OnDuplicate = "replace"
)

// Unique deduplicates jobs by their arguments. Python and TypeScript derive the same key from the same JSON.
func Unique(mode OnDuplicate) Option { return UniqueKey("", mode) }

// UniqueKey deduplicates jobs by a key. An empty key stands for the arguments.
func UniqueKey(key string, mode OnDuplicate) Option {
	return func(s *jobSpec) { s.Unique, s.OnDuplicate = key, cmp.Or(mode, Skip) }
}

// textBytes returns the length of a text as it is sent: JSON replaces each invalid byte with three.
func textBytes(text string) int {
	if utf8.ValidString(text) {
		return len(text)
	}
	return len(string([]rune(text)))
}

// optionTags returns the number of tags in which the servers store the job's options.
func (s *jobSpec) optionTags() (count int) {
	if s.Unique != "" {
		count++
	}
	if s.Cost != nil {
		count++
	}
	return count
}

// fitTraceTags shortens or drops the trace tags for which a server would reject the job. It leaves slots for reserved tags.
func (s *jobSpec) fitTraceTags(reserved int) {
	names := []string{"traceparent", "sentry-trace", "tracestate", "baggage"} // The most important come first.
	given := s.Tags
	if !slices.ContainsFunc(names, func(name string) bool { _, has := given[name]; return has }) {
		return
	}
	reserved += s.optionTags()
	s.Tags = maps.Clone(given)
	maps.DeleteFunc(s.Tags, func(name, _ string) bool { return slices.Contains(names, name) })
	for _, name := range names {
		value, has := given[name]
		if textBytes(value) > tagBytesMax && (name == "tracestate" || name == "baggage") {
			kept := ""
			for member := range strings.SplitSeq(value, ",") {
				if textBytes(kept+member) <= tagBytesMax {
					kept += member + ","
				}
			}
			value, has = strings.TrimSuffix(kept, ","), kept != ""
		}
		if has && textBytes(value) <= tagBytesMax && len(s.Tags)+reserved < tagsMax {
			s.Tags[name] = value
		}
	}
}

// isTooDeep reports whether valid JSON is nested deeper than a request allows.
func isTooDeep(payload []byte) bool {
	depth, isInString := 0, false
	for i := 0; i < len(payload) && depth <= payloadDepthMax; i++ {
		switch b := payload[i]; {
		case b == '\\':
			i++
		case b == '"':
			isInString = !isInString
		case !isInString && (b == '[' || b == '{'):
			depth++
		case !isInString && (b == ']' || b == '}'):
			depth--
		}
	}
	return depth > payloadDepthMax
}

// validate finds the mistakes that a server would reject, so that an outbox doesn't commit them. A test runs the shared
// cases of clients/conformance/jobs.txt.
func (s *jobSpec) validate() error {
	isKey := func(key string) bool { return textBytes(key) <= 4096 && keyPattern.MatchString(key) }
	tags, hasLongTag := len(s.Tags)+s.optionTags(), false
	for key, value := range s.Tags {
		hasLongTag = hasLongTag || textBytes(key) > tagBytesMax || textBytes(value) > tagBytesMax && (key != "unique" || textBytes(value) > 4096)
	}
	_, hasUniqueTag := s.Tags["unique"]
	delay := max(s.Delay, s.RunAt-time.Now().UnixMilli())
	for _, rule := range []struct {
		isBroken bool
		text     string
	}{
		{!typePattern.MatchString(s.Type), "the task's name must be 1 to 64 characters of A-Z a-z 0-9 . _ -"},
		{!queuePattern.MatchString(s.Queue), "Queue must be 1 to 128 characters of A-Z a-z 0-9 . _ -"},
		{s.ID != "" && !idPattern.MatchString(s.ID), "ID must be 1 to 128 characters of A-Z a-z 0-9 . _ : -"},
		{len(s.Payload) > payloadBytesMax, "the arguments exceed 1 MiB of JSON: pass a reference instead"},
		{!utf8.Valid(s.Payload) || isTooDeep(s.Payload), "the arguments must be UTF-8, nested at most 125 levels deep"},
		{s.RunAt >= 1<<53, "RunAt is too far in the future"},
		{slices.Contains(s.DependsOn, s.ID) && s.ID != "", "DependsOn must not have the job's own ID"},
		{s.Unique != "" && hasUniqueTag, `Unique can't be combined with the tag "unique"`},
		{s.Priority != nil && (*s.Priority < 0 || *s.Priority > 100), "Priority must be from 0 to 100"},
		{s.MaxAttempts != nil && (*s.MaxAttempts < 1 || *s.MaxAttempts > 1000), "MaxAttempts must be from 1 to 1000"},
		{s.Cost != nil && (*s.Cost < 1 || *s.Cost > 1e9), "Cost must be from 1 to 1000000000"},
		{s.Lease != 0 && (s.Lease < 100 || s.Lease > millis(12*time.Hour)), "Lease must be from 100ms to 12h"},
		{s.Timeout != 0 && s.Timeout < 100, "Timeout must be at least 100ms"},
		{s.ExpiresIn != 0 && s.ExpiresIn <= delay, "ExpiresIn counts from the add, so it must end after Delay or RunAt"},
		{len(s.DependsOn) > 1000 || slices.ContainsFunc(s.DependsOn, func(id string) bool { return !idPattern.MatchString(id) }),
			"DependsOn must have at most 1000 ids of jobs"},
		{!isKey(s.Group) || !isKey(s.Share), "Group and Share must have at most 4096 bytes, without control characters"},
		{tags > tagsMax || hasLongTag, "Tags must have at most 16 keys and values of at most 256 bytes, and Unique and Cost each use one of them"},
		{textBytes(s.Unique) > 4096, "UniqueKey must have at most 4096 bytes"},
		{s.Unique != "" && len(s.DependsOn) > 0, "Unique can't be combined with DependsOn"},
		{!slices.Contains([]OnDuplicate{"", Skip, Follow, Replace}, s.OnDuplicate), "OnDuplicate must be Skip, Follow or Replace"},
	} {
		if rule.isBroken {
			return fmt.Errorf("quorate: invalid job of the task %q: %s", s.Type, rule.text)
		}
	}
	return nil
}
