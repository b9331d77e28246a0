package system

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const (
	// requestsMax is how many requests may wait; those beyond are refused.
	requestsMax = 256
	// statszInterval is how often a server tells how it does, countInterval how many clients accounts have.
	statszInterval = 10 * time.Second
	countInterval  = 30 * time.Second
)

// Options are what a Service speaks for.
type Options struct {
	Broker  *broker.Broker
	Monitor *monitor.Monitor
	// Describe names the server; each call is for one message.
	Describe func() server.ServerInfo
	// Reload reads the configuration again, Kick closes a client's connection if there is one.
	Reload func() error
	Kick   func(id uint64) bool
	Check  Checker // nil: monitor.CheckSubject is not served
	Logger *slog.Logger
}

// Service answers and tells. Close ends it.
type Service struct {
	opts   Options
	id     string // of the server
	queue  chan func()
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	events atomic.Uint64 // numbers them

	checks checks
	traces chan trace
	counts chan struct{} // something is in uncounted, and has been for a while

	mu        sync.Mutex
	subs      []*broker.Sub
	uncounted map[string]bool // accounts whose clients are to be counted
}

// New returns a Service that immediately starts to answer requests.
func New(o Options) *Service {
	s := &Service{opts: o, id: o.Describe().ID, queue: make(chan func(), requestsMax),
		traces: make(chan trace, tracesMax), counts: make(chan struct{}, 1), uncounted: make(map[string]bool)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.wg.Go(s.work)
	s.serveSystem()
	o.Broker.WatchAccounts(s.serveAccount)
	if o.Check != nil {
		s.checks.wake = make(chan struct{}, 1)
		s.wg.Go(s.runChecks)
		o.Broker.WatchAccounts(s.serveChecks)
	}
	o.Broker.WatchTraces(s.Traced)
	return s
}

// Close ends all subscriptions and waits until nothing is under way.
func (s *Service) Close() {
	s.cancel()
	s.mu.Lock()
	for _, sub := range s.subs {
		sub.Close()
	}
	s.mu.Unlock()
	s.wg.Wait()
}

// work is the goroutine that makes answers, and tells how the server does.
func (s *Service) work() {
	tick := time.NewTicker(statszInterval)
	defer tick.Stop()
	count := time.NewTicker(countInterval)
	defer count.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case do := <-s.queue:
			panics.Run(s.opts.Logger, "system request", do)
		case t := <-s.traces:
			panics.Run(s.opts.Logger, "message trace", func() { s.tellTrace(t) })
		case <-tick.C:
			s.tellStatsz()
		case <-count.C:
			s.countAll()
		case <-s.counts:
			s.tellCounts()
		}
	}
}

// subscribe runs answer on the worker for each request on a subject. The requester may be on any server.
func (s *Service) subscribe(a *broker.Account, subject string, answer func(*request)) {
	s.keep(a.SubscribeWide(subject, "", func(m *broker.Msg) {
		r := s.newRequest(a, m)
		select {
		case s.queue <- func() { answer(r) }:
		default:
			r.refuseBusy()
		}
	}))
}

func (s *Service) newRequest(a *broker.Account, m *broker.Msg) *request {
	return &request{account: a, subject: m.Subject, reply: m.Reply, body: bytes.Clone(m.Data), compress: accepts(m.Header), service: s}
}

func (r *request) refuseBusy() { r.refuse(503, "too many pending requests; try again later") }

// keep holds a subscription until Close.
func (s *Service) keep(sub *broker.Sub) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subs = append(s.subs, sub)
	if s.ctx.Err() != nil {
		sub.Close()
	}
}

// publish sends a message in an account, to clients on whichever server.
func (s *Service) publish(a *broker.Account, subject string, header []byte, message any) {
	data, err := json.Marshal(message)
	if err != nil {
		s.opts.Logger.Error("Failed to encode a system account message", "subject", subject, "error", err)
		return
	}
	header, data = encode(header, data)
	a.Publish(nil, subject, "", header, data)
}
