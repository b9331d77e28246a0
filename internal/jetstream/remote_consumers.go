package jetstream

import (
	"cmp"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Where a consumer lives: a replicated one with the stream's leader; any other where it was created,
// which is the server of the client if that has a replica, and else the leader's. Nobody keeps a
// book of these: who looks for one asks.

// withConsumer calls fn with the consumer that the last two tokens of the subject name, if this server
// delivers for it. Otherwise the request is answered where it lives; missing is called if it is
// certain that there is none.
func (c consumerCall) withConsumer(cs *cluster.Stream, fn func(*delivery.Consumer), missing func()) {
	if one := c.consumerOf(cs, c.name()); one != nil {
		fn(one)
		return
	}
	s := &search{c: c.call, cs: cs, found: fn, missing: missing, until: time.Now().Add(forward.LeaderTimeout)}
	switch {
	case c.svc.remote == nil:
		s.settle(missing)
	case c.via != nil && cs.IsLeader():
		s.settle(func() { c.refer(cs) })
	case c.via != nil:
		c.refer(cs)
	default:
		c.retry(s.until, c.unavailable, s.round)
	}
}

// consumerOf is the consumer of that name, nil if this server delivers for none.
func (c consumerCall) consumerOf(cs *cluster.Stream, name string) *delivery.Consumer {
	if set := c.svc.delivery.Of(cs); set != nil {
		return set.Get(name)
	}
	return nil
}

// search looks for the server where a consumer lives: with the leader first, then with every other
// that has a replica.
type search struct {
	c       *call
	cs      *cluster.Stream
	found   func(*delivery.Consumer)
	missing func()
	until   time.Time

	servers []uint64 // still to be asked
	denied  bool     // the leader does not know of it
}

// round starts a search that asks each server in turn. It returns false if the stream has no leader.
func (s *search) round() bool {
	if s.cs.Gone() {
		s.c.again()
		return true
	}
	here := s.cs.IsLeader()
	to := s.cs.Route().Nearest()
	if !here && to == 0 {
		return false
	}
	s.servers, s.denied = nil, false
	for _, id := range s.cs.Servers() {
		if s.c.svc.cluster.Reachable(id) {
			s.servers = append(s.servers, id)
		}
	}
	if here {
		s.settle(func() {
			s.denied = s.cs.IsLeader()
			s.next()
		})
		return true
	}
	if i := slices.Index(s.servers, to); i > 0 {
		s.servers = slices.Insert(slices.Delete(s.servers, i, i+1), 0, to)
	}
	s.next()
	return true
}

// settle looks once more when the local replica, which leads, has caught up with what was decided
// before it did.
func (s *search) settle(otherwise func()) {
	c := consumerCall{s.c}
	c.afterFollowing(s.cs, func(set *delivery.Set) {
		if one := set.Get(c.name()); one != nil {
			s.found(one)
		} else {
			otherwise()
		}
	})
}

// next asks the next server.
func (s *search) next() {
	if len(s.servers) == 0 {
		if s.denied {
			s.missing()
			return
		}
		s.c.svc.remote.RetryAfter(forward.RetryGap, s.c.owner(), s.until, s.c.unavailable, s.round)
		return
	}
	to := s.servers[0]
	s.servers = s.servers[1:]
	within := forward.ReplyTimeout
	if s.c.route.reads {
		within = forward.GatherTimeout
	}
	s.c.svc.remote.Ask(to, s.cs.Account(), s.c.subject(), s.c.forwardedBody(), within, s.heard)
}

func (s *search) heard(o forward.Outcome) {
	switch {
	case o.Verdict == forward.Answered:
		s.c.relay(o)
		return
	case o.Verdict == forward.Lost && !s.c.route.reads:
		return // It may have been done.
	case o.Verdict == forward.NotHere && o.Leader == o.From:
		s.denied = true
	case o.Verdict == forward.NotHere:
		s.cs.Route().LeaderHint(o.Leader)
	}
	s.next()
}

// whereCreated calls create if this server should create or update the requested consumer, and otherwise forwards the
// request.
func (c consumerCall) whereCreated(cs *cluster.Stream, q *api.ConsumerCreateRequest, create func()) {
	fn := func() {
		if refused := c.restrict(cs, &q.Config, q.Action == api.ActionCreate); refused != nil {
			c.refuse(refused)
			return
		}
		create()
	}
	name := q.Config.Name
	switch one := c.consumerOf(cs, name); {
	case c.svc.remote == nil, one != nil && !one.Replicated():
		fn()
	case c.forLeader(cs, q):
		c.atLeader(cs, func() { c.afterFollowing(cs, func(*delivery.Set) { fn() }) })
	case c.via != nil && (cs.IsLeader() || c.via.Pass && (name == "" || ordered(&q.Config))):
		fn() // Not with a leader that cannot send to the client.
	case c.via != nil:
		c.refer(cs)
	case name == "" || ordered(&q.Config):
		fn() // Nobody else has made up that name.
	default:
		c.unlessRemote(cs, name, fn)
	}
}

// ordered reports whether a consumer is a watcher's, which the client names at random and replaces at
// will. Not all clients ask for memory.
func ordered(cfg *api.ConsumerConfig) bool {
	return cfg.AckPolicy == api.AckNone && cfg.Replicas == 1 && (cfg.MemoryStorage || delivery.FailsOver(cfg))
}

// forLeader reports whether only the leader can create a consumer: its log has to know, there is no
// replica here to read from, its name is that of a replicated one, or it counts toward a limit of the stream or the
// account. The server's own limit applies to each server separately.
func (c consumerCall) forLeader(cs *cluster.Stream, q *api.ConsumerCreateRequest) bool {
	m := cs.Machine()
	if m == nil || !cs.Readable() || cs.PrefersLeader() {
		return true
	}
	cfg := q.Config
	consumer.Normalize(&cfg, cs.Config())
	if replicatedIn(&cfg, cs.Config()) || c.limited(cs) {
		return true
	}
	_, known := m.Consumers().Get(q.Config.Name)
	return known
}

// afterFollowing calls fn when the consumers of this leader agree with the log.
func (c consumerCall) afterFollowing(cs *cluster.Stream, fn func(*delivery.Set)) {
	set := c.svc.delivery.Of(cs)
	if set == nil {
		c.refuse(api.ErrUnavailable)
		return
	}
	set.Follow(func(err error) {
		if err != nil {
			c.readFailed(cs)
			return
		}
		fn(set)
	})
}

// unlessRemote calls fn unless another server has a consumer of that name, which then gets the request. It does not ask
// the silent servers.
func (c consumerCall) unlessRemote(cs *cluster.Stream, name string, fn func(), silent ...uint64) {
	c.gather(cs, silent, apiPrefix+"CONSUMER.INFO."+cs.Name()+"."+name, nil, func(all []forward.Outcome) {
		if len(all) == 0 {
			fn()
			return
		}
		c.svc.remote.Ask(all[0].From, cs.Account(), c.subject(), c.forwardedBody(), forward.ReplyTimeout, c.relayOr(fn))
	})
}

// consumersEverywhere calls done with the consumers of a stream, sorted by name: those of this server and, unless another
// server asks, of all others. missing names the replicated ones that no answering server runs. With replicatedOnly, only
// older servers report their watchers.
func (c consumerCall) consumersEverywhere(cs *cluster.Stream, replicatedOnly bool, done func(infos []*api.ConsumerInfo, missing []string)) {
	list, request := (*delivery.Set).List, []byte(nil)
	if replicatedOnly {
		list, request = (*delivery.Set).ListReplicated, []byte(api.ListReplicated)
	}
	var infos []*api.ConsumerInfo
	if set := c.svc.delivery.Of(cs); set != nil {
		for _, one := range list(set) {
			infos = append(infos, c.stampConsumer(one.Info()))
		}
	}
	if c.via != nil {
		done(infos, nil)
		return
	}
	c.gather(cs, nil, apiPrefix+"CONSUMER.LIST."+cs.Name(), request, func(all []forward.Outcome) {
		for _, o := range all {
			var r api.ConsumerListResponse
			if api.DecodeLenient(o.Body, &r) == nil {
				infos = append(infos, r.Consumers...)
			}
		}
		byName := func(a, b *api.ConsumerInfo) int { return cmp.Compare(a.Name, b.Name) }
		slices.SortStableFunc(infos, byName)
		infos = slices.CompactFunc(infos, func(a, b *api.ConsumerInfo) bool { return a.Name == b.Name })
		var missing []string
		if m := cs.UsableMachine(); m != nil {
			for _, e := range m.Consumers().List() {
				if _, ok := slices.BinarySearchFunc(infos, &api.ConsumerInfo{Name: e.Name()}, byName); !ok {
					missing = append(missing, e.Name())
				}
			}
		}
		done(infos, missing)
	})
}

// replicatedIn reports whether a consumer's state goes through the log of such a stream: durable ones,
// those that have acknowledgements to remember unless they ask for memory, and all where an
// acknowledgement removes the message. A watcher is none of these.
func replicatedIn(cfg *api.ConsumerConfig, stream *api.StreamConfig) bool {
	return cfg.Durable != "" || cfg.AckPolicy != api.AckNone && !cfg.MemoryStorage || stream.Retention != api.LimitsRetention
}

// limited reports whether the stream or the account has a max_consumers limit.
func (c consumerCall) limited(cs *cluster.Stream) bool {
	return cs.Config().MaxConsumers > 0 || c.limits.MaxConsumers > 0
}

// stampConsumer fills in what the server adds to the metadata of a consumer.
func (c consumerCall) stampConsumer(i *api.ConsumerInfo) *api.ConsumerInfo {
	level := 0
	if i.Config.PauseUntil != nil || i.Config.PriorityPolicy != api.PriorityNone {
		level = 1
	}
	if i.Config.AckPolicy == api.AckFlowControl {
		level = api.LevelOfConsumers
	}
	i.Config.Metadata = api.Stamp(i.Config.Metadata, level, c.svc.opts.Version, api.Level)
	return i
}
