package dismiss

import (
	"maps"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/progress"
)

const (
	// grace is how long a stream may be without a leader before its clients are dismissed. It outlasts an election.
	grace = 3 * time.Second

	// A connection that was opened during an outage stays for a part of the outage's age, within these bounds. A client
	// behind a load balancer thus gets several quick chances to reach another server, and a cluster without any quorum
	// causes only three reconnects per minute.
	stayMin     = 2 * time.Second
	stayMax     = 20 * time.Second
	stayDivisor = 4
)

// outage describes what this server cannot serve although other servers may. It is immutable.
type outage struct {
	began      time.Time
	leaderless map[bucket]time.Time // since when this server has not reached each group's leader
	isolated   bool                 // the server reaches no majority
	total      bool                 // the server has no JetStream, so every stream is affected
}

// since returns when a stream became unreachable, or zero if it is served. The zero bucket stands for the meta group.
// o may be nil.
func (o *outage) since(b bucket) time.Time {
	switch {
	case o == nil:
		return time.Time{}
	case o.total:
		return o.began
	}
	return o.leaderless[b]
}

// affects reports whether a stream has been unreachable for longer than an election takes. o may be nil.
func (o *outage) affects(b bucket, now time.Time) bool {
	since := o.since(b)
	return !since.IsZero() && now.Sub(since) >= grace
}

// closeAt returns the earliest time at which a connection may be closed.
func (o *outage) closeAt(opened time.Time) time.Time {
	return opened.Add(min(max(opened.Sub(o.began)/stayDivisor, stayMin), stayMax))
}

// trackOutage updates s.outage and returns it.
func (s *Service) trackOutage(p progress.Server, now time.Time) *outage {
	before := s.outage.Load()
	wasIsolated := before != nil && before.isolated
	s.joined = s.joined || !p.Isolated
	if s.opts.Cluster.MessagesOnly() && !s.joined {
		return nil // The cluster may have no server with JetStream, and then there is no majority to lose.
	}
	o := s.survey(p, before, now)
	s.outage.Store(o)
	if (o != nil) != (before != nil) {
		var observer broker.RequestObserver
		if o != nil {
			observer = s.routed
		}
		s.opts.Broker.ObserveRequests(observer)
	}
	if p.Isolated != wasIsolated && s.opts.Isolated != nil {
		s.opts.Isolated(p.Isolated)
	}
	return o
}

// survey returns the current outage, or nil. before is its previous state, or nil.
func (s *Service) survey(p progress.Server, before *outage, now time.Time) *outage {
	if !p.Sidelined && !p.Partitioned && !p.Isolated {
		return nil
	}
	o := &outage{began: now, leaderless: make(map[bucket]time.Time), isolated: p.Isolated, total: s.opts.Cluster.MessagesOnly()}
	if before != nil {
		o.began = before.began
	}
	add := func(b bucket) {
		switch since := before.since(b); {
		case !since.IsZero():
			o.leaderless[b] = since
		case p.Isolated && now.Sub(o.began) < grace:
			o.leaderless[b] = o.began // The leader was in this server's minority, and has only now stepped down.
		case p.Sidelined && b == bucket{}:
			o.leaderless[b] = now.Add(-grace) // The fault has lasted already, and no election will end it.
		default:
			o.leaderless[b] = now
		}
	}
	if s.unservable(p, nil) {
		add(bucket{})
	}
	if !o.total {
		for _, cs := range s.opts.Cluster.Streams() {
			if s.unservable(p, cs) {
				add(bucketOf(cs))
			}
		}
	}
	if len(o.leaderless) == 0 {
		return nil
	}
	return o
}

// unservable reports whether this server cannot serve a stream for a reason that other servers may not share. cs is nil
// for the meta group, whose changes a server must store before it can answer.
func (s *Service) unservable(p progress.Server, cs *cluster.Stream) bool {
	sidelined := p.Sidelined && !p.Recovering
	if cs == nil {
		return p.Isolated || sidelined && p.Fault.Halts() || s.opts.Cluster.MetaProgress() == progress.Stranded
	}
	r := cs.Progress()
	return r == progress.Stranded || r == progress.Leaderless && (p.Isolated || sidelined)
}

// stranded holds the watches and sessions that an outage has interrupted. They are remembered apart from their
// connections, because a client that returns to this server continues them without sending a request.
type stranded struct {
	watches  map[watch]time.Time // when each last had a subscriber
	sessions map[uint64]bucket   // by broker.Presence.Name
}

// returnWithin is how long a stranded watch is remembered without a subscriber.
const returnWithin = time.Minute

// strandedClients returns the clients that have a watch or a session which the outage affects.
func (s *Service) strandedClients(o *outage, now time.Time) (clients []*broker.Client) {
	for b := range o.leaderless { // order: a set
		if cs := s.opts.Cluster.Stream(b.account, b.stream); cs != nil && o.affects(b, now) {
			for _, address := range s.opts.Watchers(cs) {
				s.stranded.watches[watch{b, address}] = now
			}
		}
	}
	for w := range s.stranded.watches { // order: a set
		if !o.affects(w.bucket, now) || !s.wantsCurrent(w.bucket) {
			continue
		}
		if at := s.opts.Broker.Account(w.account).ClientsAt(w.address); len(at) > 0 {
			s.stranded.watches[w], clients = now, append(clients, at...)
		}
	}
	maps.DeleteFunc(s.stranded.watches, func(_ watch, seen time.Time) bool { return now.Sub(seen) > returnWithin })
	for name, b := range s.stranded.sessions { // order: a set
		if o.affects(b, now) {
			clients = append(clients, s.opts.Broker.ClientsNamed(name, o.began)...)
		}
	}
	return clients
}

// cutOff reports whether the outage affects a client's sessions or requests. It adds the client's sessions and watches
// to s.stranded. s.mu is held.
func (s *Service) cutOff(o *outage, c *broker.Client, r *reliance, now time.Time) (affected bool) {
	for w := range r.watches { // order: a set
		s.stranded.watches[w] = now
	}
	for b := range r.sessions { // order: any will do
		if o.affects(b, now) {
			name, _ := c.Session()
			s.stranded.sessions[name], affected = b, true
		}
	}
	for b := range r.registering { // order: any will do
		affected = affected || o.affects(b, now)
	}
	for b, q := range r.unserved { // order: any will do
		affected = affected || o.affects(b, now) && now.Sub(q.first) >= replyWithin && s.moves(c, q.kind, q.reply)
	}
	return affected
}

// wantsCurrent reports whether the stream exists and does not allow stale reads.
func (s *Service) wantsCurrent(b bucket) bool {
	cs := s.opts.Cluster.Stream(b.account, b.stream)
	return cs != nil && !cs.Config().StaleReads()
}
