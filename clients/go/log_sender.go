package quorate

import (
	"bytes"
	"cmp"
	"container/list"
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	pieceBytesMax      = 128 << 10
	logRequestBytesMax = 256 << 10
	logRequestTimeout  = 3 * time.Second
	// outputInterval is how long a running job's text waits for more.
	outputInterval = 250 * time.Millisecond
	// runningPieceBytesMax limits a running job to 256 KiB per second, so that it can't use up a server's bandwidth.
	runningPieceBytesMax = 64 << 10
	// These are the first and the longest pause before a piece is resent.
	resendBackoffMin, resendBackoffMax = 100 * time.Millisecond, 4 * time.Second
	// An ended attempt's log is resent until the servers have dropped it for droppedKeptFor, or for unsentKeptFor if none responds.
	droppedKeptFor, unsentKeptFor = 30 * time.Second, 10 * time.Minute
	// endedBytesMax bounds the logs of all ended attempts. Each counts with outputOverheadBytes beside its text.
	endedBytesMax, outputOverheadBytes = 64 << 20, 1 << 10
)

// A logPiece is an item of a request to /work/logs.
type logPiece struct {
	JobID  string `json:"work_id"`
	Token  int64  `json:"token"`
	Offset int    `json:"offset"`
	Text   string `json:"text"`
	IsLast bool   `json:"last"`

	output *output
}

// A logReceipt is the response to a piece. It has a Status, or the Code of a rejection, or neither if no server responded.
type logReceipt struct {
	Status, Reason string
	Code, Error    string
	Retryable      bool
}

// A lostLog is an output that the sender has given up.
type lostLog struct {
	output *output
	reason string
}

// A logSender uploads the logs of a worker's jobs in batches, and resends what the servers haven't stored. No job waits for it.
type logSender struct {
	client *Client
	log    *slog.Logger
	// wake interrupts the sender's wait, and drained reports that no output is pending.
	wake, drained chan struct{}

	mu sync.Mutex
	// pending has the outputs with something to send, in the order of their turns.
	pending list.List
	// ended has the pending outputs of ended attempts, oldest first.
	ended      list.List
	endedBytes int
	// wakeAt is when the sender looks for pieces again by itself. It is zero if the sender waits for wake.
	wakeAt     time.Time
	backoffMax time.Duration
}

func newLogSender(client *Client, log *slog.Logger) *logSender {
	return &logSender{
		client: client, log: log, backoffMax: resendBackoffMax,
		wake: make(chan struct{}, 1), drained: make(chan struct{}, 1),
	}
}

func (s *logSender) newOutput(job *JobInfo) *output {
	return &output{sender: s, jobID: job.ID, jobType: job.Type, attemptNumber: job.Attempt, token: job.Token}
}

// end makes the rest of an attempt's log due. Call it after the outcome is reported.
func (s *logSender) end(o *output) {
	s.warn(s.keepEnded(o))
}

// keepEnded closes an output, and evicts the oldest ended outputs beyond the memory limit.
func (s *logSender) keepEnded(o *output) (lost []lostLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	hasLog := !o.isClosed && o.offset+len(o.unsent) > 0
	o.isClosed = true
	if !hasLog {
		return nil
	}

	o.unsent = bytes.Clone(o.unsent) // The array may be much larger than the text.
	o.keptBytes = len(o.unsent) + outputOverheadBytes
	o.endedAt = time.Now()
	o.inEnded = s.ended.PushBack(o)
	s.endedBytes += o.keptBytes
	s.schedule(o, 0)

	for s.endedBytes > endedBytesMax {
		oldest := s.ended.Front().Value.(*output)
		s.forget(oldest)
		lost = append(lost, lostLog{oldest, "the unsent logs of finished jobs exceed 64 MiB"})
	}
	return lost
}

// flush waits until all logs are stored, for exitTimeout at most. Call it after all attempts have ended.
func (s *logSender) flush() {
	s.mu.Lock()
	s.backoffMax = resendBackoffMin
	for element := s.pending.Front(); element != nil; element = element.Next() {
		s.schedule(element.Value.(*output), 0)
	}
	s.mu.Unlock()

	deadline := time.After(exitTimeout)
	for s.pendingCount() > 0 {
		select {
		case <-s.drained:
		case <-deadline:
			s.log.Warn("can't store the logs of some jobs before exiting", "jobs", s.pendingCount())
			return
		}
	}
}

func (s *logSender) pendingCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pending.Len()
}

// run sends pieces until ctx ends. The pieces that become due during one request share the next.
func (s *logSender) run(ctx context.Context) {
	for ctx.Err() == nil {
		pieces, wakeAt := s.duePieces()
		if len(pieces) == 0 {
			s.waitUntil(ctx, wakeAt)
			continue
		}

		receipts := s.upload(ctx, pieces)
		lost, mustResend := s.applyReceipts(pieces, receipts)
		s.warn(lost)
		if mustResend {
			sleep(ctx, resendBackoffMin) // The servers would probably drop the next request, too.
		}
	}
}

// waitUntil returns at wakeAt, unless that is zero, or when an output becomes due earlier.
func (s *logSender) waitUntil(ctx context.Context, wakeAt time.Time) {
	var due <-chan time.Time
	if !wakeAt.IsZero() {
		due = time.After(time.Until(wakeAt))
	}

	select {
	case <-due:
	case <-s.wake:
	case <-ctx.Done():
	}
}

// duePieces returns the pieces of the next request. If there are none, wakeAt is the time of the next piece, or zero.
func (s *logSender) duePieces() (pieces []logPiece, wakeAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	freeBytes := logRequestBytesMax
	for element := s.pending.Front(); element != nil && len(pieces) < batchItemsMax; element = element.Next() {
		o := element.Value.(*output)
		switch {
		case o.dueAt.After(now):
			if wakeAt.IsZero() || o.dueAt.Before(wakeAt) {
				wakeAt = o.dueAt
			}
		case o.pieceBytes() <= freeBytes:
			piece := o.nextPiece()
			pieces = append(pieces, piece)
			freeBytes -= len(piece.Text)
		}
	}

	for _, piece := range pieces {
		s.pending.MoveToBack(piece.output.inPending)
	}
	s.wakeAt = wakeAt
	return pieces, wakeAt
}

// upload returns one receipt per piece.
func (s *logSender) upload(ctx context.Context, pieces []logPiece) []logReceipt {
	ctx, cancel := context.WithTimeout(ctx, logRequestTimeout)
	defer cancel()

	var response struct{ Items []logReceipt }
	err := s.client.call(ctx, post("/work/logs", fields{"items": pieces}), &response)
	if err == nil && len(response.Items) == len(pieces) {
		return response.Items
	}

	failure := logReceipt{Error: "the response doesn't have one item per piece"}
	if err != nil {
		failure = logReceipt{Code: rejection(err).Code, Error: err.Error(), Retryable: isTransient(err)}
	}
	receipts := make([]logReceipt, len(pieces))
	for i := range receipts {
		receipts[i] = failure
	}
	return receipts
}

// applyReceipts discards the stored text, and schedules or gives up the rest.
func (s *logSender) applyReceipts(pieces []logPiece, receipts []logReceipt) (lost []lostLog, mustResend bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for i, receipt := range receipts {
		o := pieces[i].output
		if receipt.Status != "dropped" {
			o.droppedSince = time.Time{}
		} else if o.droppedSince.IsZero() {
			o.droppedSince = time.Now()
		}

		switch {
		case o.inPending == nil: // It was evicted during the request.
		case receipt.Status == "stored":
			s.advance(pieces[i])
		case receipt.isFinal(o):
			s.forget(o)
			lost = append(lost, lostLog{o, cmp.Or(receipt.Reason, receipt.Error)})
		default:
			o.backoff = min(max(2*o.backoff, resendBackoffMin), s.backoffMax)
			s.schedule(o, o.backoff)
			mustResend = true
		}
	}
	return lost, mustResend
}

// isFinal reports whether a piece that wasn't stored must be given up.
func (r logReceipt) isFinal(o *output) bool {
	switch {
	case r.Code != "" && !r.Retryable:
		return true
	case o.endedAt.IsZero():
		return false
	case r.Status == "dropped":
		return min(time.Since(o.endedAt), time.Since(o.droppedSince)) >= droppedKeptFor
	default:
		return time.Since(o.endedAt) >= unsentKeptFor
	}
}

// advance moves an output past a stored piece. The caller holds the mutex.
func (s *logSender) advance(stored logPiece) {
	o := stored.output
	o.discardUntil(stored.Offset + len(stored.Text))
	o.backoff = 0

	switch {
	case stored.IsLast:
		s.forget(o)
	case o.isClosed:
		s.schedule(o, 0)
	case len(o.unsent) > 0:
		s.schedule(o, outputInterval)
	default:
		s.unschedule(o)
	}
}

// schedule makes an output due after a delay. The caller holds the mutex.
func (s *logSender) schedule(o *output, delay time.Duration) {
	o.dueAt = time.Now().Add(delay)
	if o.inPending == nil {
		o.inPending = s.pending.PushBack(o)
	}

	if s.wakeAt.IsZero() || o.dueAt.Before(s.wakeAt) {
		s.wakeAt = o.dueAt
		notify(s.wake)
	}
}

// unschedule removes an output from the pending ones. The caller holds the mutex.
func (s *logSender) unschedule(o *output) {
	s.pending.Remove(o.inPending)
	o.inPending = nil
	o.unsent = nil
	if s.pending.Len() == 0 {
		notify(s.drained)
	}
}

// forget removes a pending output for good. The caller holds the mutex.
func (s *logSender) forget(o *output) {
	o.isClosed = true
	s.unschedule(o)
	if o.inEnded != nil {
		s.ended.Remove(o.inEnded)
		s.endedBytes -= o.keptBytes
	}
}

// warn calls the program's log handler, which may be slow, so the caller must not hold the mutex.
func (s *logSender) warn(lost []lostLog) {
	for _, loss := range lost {
		o := loss.output
		s.log.Warn("can't store the job's log", "job_id", o.jobID, "job_type", o.jobType, "job_attempt", o.attemptNumber, "error", loss.reason)
	}
}

// notify signals a channel with a capacity of one, unless it already has a signal.
func notify(signal chan<- struct{}) {
	select {
	case signal <- struct{}{}:
	default:
	}
}
