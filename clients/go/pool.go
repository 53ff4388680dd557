package quorate

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// longPoll is shorter than the idle timeouts of common proxies.
	longPoll   = 20 * time.Second
	retryDelay = 500 * time.Millisecond
	// exitTimeout limits each of a stopping worker's last calls.
	exitTimeout = 3 * time.Second
	// rotationTimeout is how long a worker with a rejected token waits for a new one in its file.
	rotationTimeout    = 3 * time.Second
	outageWarningAfter = 3 * time.Second
	announceInterval   = 10 * time.Minute
	claimTypesMax      = 100
)

// A pool is one call of Worker.Run. It claims a job for each free slot, and starts a goroutine for each job.
type pool struct {
	client   *Client
	config   WorkerConfig
	log      *slog.Logger
	handlers map[string]handler
	queues   []string
	leases   *leaseTable
	logs     *logSender
	// A job occupies an element of slots while its handler runs, and then one of reports until its outcome is stored.
	slots, reports chan struct{}
	completions    chan completion
	attempts       sync.WaitGroup

	// These end in this order: claims stop, handlers are cancelled, and all calls end.
	claiming, handling, calling context.Context
}

func newPool(client *Client, config WorkerConfig, handlers map[string]handler, queues []string) *pool {
	log := config.Logger.With("worker", config.Name)
	return &pool{
		client: client, config: config, log: log, handlers: handlers, queues: queues,
		leases:      newLeaseTable(client, config.Name),
		logs:        newLogSender(client, log),
		slots:       make(chan struct{}, config.Concurrency),
		reports:     make(chan struct{}, config.Concurrency),
		completions: make(chan completion, config.Concurrency),
	}
}

// run works until ctx ends. The end of interrupt cuts the drain short.
func (p *pool) run(ctx, interrupt context.Context) error {
	var stopClaims, stopHandlers, stopCalls context.CancelCauseFunc
	p.claiming, stopClaims = context.WithCancelCause(ctx)
	p.calling, stopCalls = context.WithCancelCause(context.WithoutCancel(ctx))
	p.handling, stopHandlers = context.WithCancelCause(p.calling)
	var background sync.WaitGroup
	for _, loop := range []func(context.Context){p.leases.renew, p.leases.listen, p.sendCompletions, p.sendCompletions, p.logs.run, p.announce} {
		background.Go(func() {
			loop(p.calling)
		})
	}
	p.log.Info("worker started", "servers", p.client.servers.String(), "queues", p.claimRequest(0)["queues"],
		"tasks", slices.Sorted(maps.Keys(p.handlers)), "concurrency", p.config.Concurrency)

	err := p.claimJobs()
	stopClaims(nil)
	p.log.Info("shutting down after the running jobs", "drain_timeout", p.config.DrainTimeout)
	drain, endDrain := context.WithTimeout(interrupt, p.config.DrainTimeout)
	stopWatching := context.AfterFunc(drain, func() { stopHandlers(ErrShutdown) })
	p.attempts.Wait()
	stopWatching()
	endDrain()
	stopHandlers(nil)

	p.logs.flush()
	if err == nil && p.client.servers.hasResponded() {
		exiting, cancel := context.WithTimeout(p.calling, time.Second)
		_ = p.client.call(exiting, post("/work/announce", fields{"node_id": p.config.Name, "stopped": true}), nil)
		cancel()
	}
	stopCalls(nil)
	background.Wait()
	return err
}

// announce tells the servers the worker's concurrency. Only lists of workers depend on it.
func (p *pool) announce(context.Context) {
	for ok := true; ok; ok = sleep(p.claiming, announceInterval) {
		_ = p.client.call(p.claiming, post("/work/announce", fields{"node_id": p.config.Name, "concurrency": p.config.Concurrency}), nil)
	}
}

func (p *pool) claimRequest(turn int) fields {
	claim := fields{"node_id": p.config.Name, "queues": p.config.Queues}
	if len(p.config.Queues) == 0 {
		first := turn % len(p.queues)
		claim["queues"] = slices.Concat(p.queues[first:], p.queues[:first])
	}
	if p.config.Lease != 0 {
		claim["lease_ms"] = millis(p.config.Lease)
	}
	if len(p.handlers) <= claimTypesMax {
		claim["work_types"] = slices.Sorted(maps.Keys(p.handlers))
	}
	return claim
}

// claimJobs claims until the worker stops, or the servers reject a claim permanently.
func (p *pool) claimJobs() error {
	for turn := 0; ; turn++ {
		free := p.takeSlots()
		if free == 0 {
			return nil
		}
		claim := p.claimRequest(turn)
		claim["max"], claim["request_id"], claim["wait_ms"] = free, newID(), longPoll.Milliseconds()
		grants, err := p.claim(claim, turn > 0)
		for _, g := range grants {
			p.attempts.Add(1)
			if g.Lost {
				go func() {
					defer p.attempts.Done()
					p.confirmStop(&g.JobInfo)
				}()
				continue
			}
			free--
			go newAttempt(p, g).run()
		}
		for range free {
			<-p.slots
		}
		if err != nil {
			return err
		}
		if len(grants) == 0 {
			sleep(p.claiming, backoffMin) // A server that is shutting down responds at once.
		}
	}
}

// takeSlots waits for a free slot, and takes all that are free. It returns 0 if the worker is stopping.
func (p *pool) takeSlots() (taken int) {
	select {
	case p.slots <- struct{}{}:
	case <-p.claiming.Done():
	}
	if p.claiming.Err() != nil {
		return 0
	}
	runtime.Gosched() // Short handlers free their slots meanwhile, and one claim serves them all.
	for taken = 1; taken < batchItemsMax; taken++ {
		select {
		case p.slots <- struct{}{}:
		default:
			return taken
		}
	}
	return taken
}

// claim repeats one claim until it gets a response. Its request_id stays, so a lost response loses no job.
func (p *pool) claim(claim fields, wasAccepted bool) ([]*grant, error) {
	var response struct{ Items []*grant }
	var rejectedAt, warnedAt time.Time
	req := post("/work/claim_batch", claim)
	req.wait, req.retryFor = longPoll, outageWarningAfter
	for p.claiming.Err() == nil {
		err := p.client.call(p.claiming, req, &response)
		if err == nil {
			if !warnedAt.IsZero() {
				p.log.Info("can claim jobs again")
			}
			return response.Items, nil
		}
		if rejection(err).Code == "unauthorized" {
			if rejectedAt.IsZero() {
				rejectedAt = time.Now()
			}
			if p.client.access.file == "" || time.Since(rejectedAt) > rotationTimeout {
				return nil, err
			}
		} else if !isTransient(err) || errors.Is(err, errForeign) && !wasAccepted {
			return nil, err
		}
		if p.claiming.Err() == nil && time.Since(warnedAt) > longPoll {
			warnedAt = time.Now()
			p.log.Warn("can't claim jobs; retrying", "error", err)
		}
		sleep(p.claiming, retryDelay)
	}
	if !p.client.servers.hasResponded() {
		return nil, nil
	}
	// The abandoned claim may have got jobs. Their attempts release them.
	ctx, cancel := context.WithTimeout(p.calling, exitTimeout)
	defer cancel()
	claim["wait_ms"], req.wait = 0, 0
	_ = p.client.call(ctx, req, &response)
	return response.Items, nil
}
