package delivery

import (
	"encoding/json"
	"errors"
	"maps"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// CreateLocal creates or updates an unreplicated consumer, which lives in this server's memory, and passes the result
// to answer. The consumer delivers nothing until answer has returned. accountMax is the account's consumer limit; see
// reserve.
func (s *Set) CreateLocal(source *stream.Stream, q *api.ConsumerCreateRequest, accountMax int, answer func(*api.ConsumerInfo, *api.Error)) {
	s.hold(q.Config.Name)
	defer s.release(q.Config.Name)
	answer(s.createLocal(source, q, accountMax))
}

func (s *Set) createLocal(source *stream.Stream, q *api.ConsumerCreateRequest, accountMax int) (*api.ConsumerInfo, *api.Error) {
	now := s.sched.clock.now()
	cfg := q.Config
	old := s.Get(cfg.Name)
	same := func() bool {
		was := old.Config()
		return consumer.SameConfig(&was, &cfg)
	}
	if err := consumer.CheckAction(q.Action, old != nil, same); err != nil {
		return nil, err
	}
	if old != nil {
		return s.updateLocal(old, &cfg)
	}
	if _, ok := source.Consumers().Get(cfg.Name); ok {
		return nil, api.ErrConsumerNameInUse
	}
	if !s.reserve(cfg.Name, accountMax, 0) {
		return nil, api.ErrMaximumConsumers
	}
	defer s.unreserve(cfg.Name)
	charge := configCharge(&cfg)
	if !s.tracking.reserveConfig(charge) {
		return nil, errConfigBytes
	}
	defer s.tracking.addConfig(-charge)
	log := s.changeLog(source)
	var refused *api.Error
	var start *api.WatchStart
	view, expired := new(heldView), source.ExpiryBacklog()
	c, info := s.beginLocal(source, now, func(r storage.Reader) (spec consumer.Spec) {
		if spec, refused = s.planStart(r, log, &cfg); refused == nil && (consumer.HoldsFirst(&cfg) || expired != nil && consumer.IsWatcher(&cfg)) {
			view.hold(source, r, cfg.Name, &spec, expired)
		}
		if _, asks := cfg.View(); asks {
			start = &api.WatchStart{View: spec.View, MissedDeletes: spec.MissedDeletes(r), Removals: cfg.FeedMode() != ""}
		}
		return spec
	}, &cfg)
	if c == nil {
		if s.Get(cfg.Name) == nil {
			return nil, api.ErrUnavailable // The stream is stopping or cannot be read.
		}
		return nil, api.ErrConsumerNameInUse
	}
	if refused != nil {
		s.remove(c, "") // Its create request is unanswered, so it has delivered nothing.
		return nil, refused
	}
	c.chargeView(view)
	c.beginView()
	s.svc.failover.created(c, &cfg)
	s.adviseCreated(&cfg)
	if start != nil {
		text, _ := json.Marshal(start) // Numbers and flags always encode.
		info.Config.Metadata = maps.Clone(info.Config.Metadata)
		info.Config.Metadata[api.MetadataWatchStart] = string(text)
	}
	return info, nil
}

// beginLocal creates an unreplicated consumer. spec computes its start position on a *stream.FrozenView.
func (s *Set) beginLocal(source *stream.Stream, now int64, spec func(storage.Reader) consumer.Spec, cfg *api.ConsumerConfig) (*Consumer, *api.ConsumerInfo) {
	c := &Consumer{set: s, source: source, name: cfg.Name, created: now, pushWatcher: cfg.DeliverSubject != "" && cfg.AckPolicy == api.AckNone}
	c.puller.failsOver = cfg.DeliverSubject == "" && FailsOver(cfg)
	var info *api.ConsumerInfo
	if !s.begin(c, cfg, func(r storage.Reader) *consumer.Consumer {
		what := spec(r)
		what.Stream, what.Name, what.Created = s.group.Name(), cfg.Name, now
		if c.pushWatcher && FailsOver(cfg) && consumer.IsWatcher(cfg) {
			what.Watched = watched{s.group}
		}
		if cfg.FeedMode() != "" {
			what.Replica.Uptime = time.Duration(now - s.changes.opened.Load())
			what.Replica.Epoch, what.Replica.Branched = source.WatchEpoch()
			what.Replica.Rules = source.Rules
		}
		c.removals = consumer.NewRemovalFeed(source.Removals(), &what)
		m := consumer.New(r, what, nil, now)
		m.Bind(&consumer.Turn{Interest: s.binds, Now: now})
		info = m.Info(now)
		return m
	}) {
		return nil, nil
	}
	return c, info
}

func (s *Set) updateLocal(c *Consumer, cfg *api.ConsumerConfig) (*api.ConsumerInfo, *api.Error) {
	if err := c.checkUpdate(cfg); err != nil {
		return nil, err
	}
	if c.replicated {
		return nil, api.ErrConsumerNameInUse
	}
	old := c.Config()
	growth := max(0, configCharge(cfg)-configCharge(&old))
	if !s.tracking.reserveConfig(growth) {
		return nil, errConfigBytes
	}
	defer s.tracking.addConfig(-growth)
	c.update(cfg)
	if c.source.Err() != nil {
		return nil, api.ErrUnavailable
	}
	s.svc.failover.updated(c)
	return c.Info(), nil
}

// checkUpdate refuses changes of immutable settings, and a new deliver subject while the old one has a subscriber.
func (c *Consumer) checkUpdate(cfg *api.ConsumerConfig) *api.Error {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.machine.Config()
	if err := consumer.CheckUpdate(old, cfg); err != nil {
		return err
	}
	if old.DeliverSubject != cfg.DeliverSubject && c.set.binds(old.DeliverAddress(), old.DeliverGroup) {
		return api.ErrConsumerNameInUse
	}
	return nil
}

// limit returns the consumer limit and the name of the setting that imposes it. The lower of the stream's and the
// account's max_consumers applies, or the server's default if neither is set.
func (s *Set) limit(accountMax int) (limit int, setting string) {
	limit = s.group.Config().MaxConsumers
	if limit <= 0 || accountMax > 0 && accountMax < limit {
		limit = accountMax
	}
	if limit <= 0 {
		return s.svc.opts.Consumers, "jetstream { limits { default_max_consumers } }"
	}
	return limit, "max_consumers of the stream or account"
}

// reserve counts a consumer that is being created against the consumer limit, and returns false if the limit is
// reached. others is the number of consumers that count although they are not in the set. The reservation lasts until
// unreserve, so that concurrent requests cannot exceed the limit.
func (s *Set) reserve(consumerName string, accountMax, others int) bool {
	limit, name := s.limit(accountMax)
	if s.takeSlot(consumerName, limit, others) {
		return true
	}
	now := s.sched.clock.now()
	if last := s.limitLogged.Load(); now-last > int64(time.Minute) && s.limitLogged.CompareAndSwap(last, now) {
		s.svc.opts.Logger.Warn("Consumer limit reached; new consumers are refused",
			"account", s.group.Account(), "stream", s.group.Name(), "limit", limit, "setting", name)
	}
	return false
}

func (s *Set) takeSlot(name string, limit, others int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reserved[name] == 0 && limit > 0 && others+len(s.all)+len(s.reserved) >= limit {
		taken := others + len(s.all)
		for other := range s.reserved { // order: a count
			if s.all[other] == nil {
				taken++
			}
		}
		if taken >= limit {
			return false
		}
	}
	if s.reserved == nil {
		s.reserved = make(map[string]int)
	}
	s.reserved[name]++
	return true
}

func (s *Set) unreserve(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved[name]--
	if s.reserved[name] == 0 {
		delete(s.reserved, name)
	}
}

// ErrLeaderElsewhere means that the consumer was created, but that another server has since become the stream's leader
// and delivers its messages.
var ErrLeaderElsewhere = errors.New("delivery: another server leads the stream")

// CreateReplicated creates or updates a replicated consumer by proposing a command to the stream's Raft log, and passes
// the result to answer. Conditions that the state machine cannot see, such as existing subscribers, are checked before
// the proposal. The consumer delivers nothing until answer has returned.
func (s *Set) CreateReplicated(q *api.ConsumerCreateRequest, accountMax int, answer func(*Consumer, error)) {
	name := q.Config.Name
	c := s.Get(name)
	existed := c != nil
	switch {
	case existed && !c.replicated:
		answer(nil, api.ErrConsumerNameInUse)
		return
	case existed && q.Action != api.ActionCreate:
		if err := c.checkUpdate(&q.Config); err != nil {
			answer(nil, err)
			return
		}
	}
	adds := !existed && q.Action != api.ActionUpdate
	if adds && !s.reserve(name, accountMax, 0) {
		answer(nil, api.ErrMaximumConsumers)
		return
	}
	command := s.svc.CreateCommand(&consumer.Create{Config: q.Config, Action: q.Action, Fresh: !existed})
	s.hold(name)
	s.group.Propose(command, cluster.WaiterFunc(func(result any, err error) {
		s.sched.do(func(*worker) {
			defer s.release(name)
			c, err := s.created(name, existed, result, err)
			if adds {
				s.unreserve(name)
			}
			answer(c, err)
		})
	}))
}

// created returns the consumer after its create command has been applied.
func (s *Set) created(name string, existed bool, result any, err error) (*Consumer, error) {
	if err != nil {
		return nil, err
	}
	if r := result.(*stream.Result); r.Err != nil {
		return nil, r.Err
	}
	s.reconcile()
	c := s.Get(name)
	switch {
	case c != nil:
	case s.group.Gone():
		return nil, api.ErrStreamNotFound
	case s.group.IsLeader():
		return nil, api.ErrConsumerNotFound // It was deleted immediately.
	default:
		return nil, ErrLeaderElsewhere
	}
	if cfg := c.Config(); !existed {
		s.adviseCreated(&cfg)
	} else if cfg.Sourcing {
		if _, err := c.Reset(0); err != nil { // The mirror or source needs its unacknowledged messages again.
			return nil, err
		}
	}
	return c, nil
}
