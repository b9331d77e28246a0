package lease

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/dismiss"
	"github.com/cleatkv/cleat/internal/stream"
)

// PresenceRoute is the API route by which a bucket's leader asks another server about the client connections with given
// names.
//
//	request: | name 8 | ...
//	reply:   | name 8 | conn 8 | age 8 | ended 8 | ...    see broker.Presence; little endian
const PresenceRoute = "CLEAT.PRESENCE"

const presenceBytes = 32

const (
	// presenceTimeout is how long a bucket's leader waits for another server to list its client connections. Without a
	// reply, those connections count as closed.
	presenceTimeout = time.Second

	// reconnectOverlap is how long a server may take to notice the end of a connection whose client has reconnected.
	reconnectOverlap = 100 * time.Millisecond
)

// AnswerPresence returns the reply to a request on PresenceRoute, and reports whether the request is well-formed.
func AnswerPresence(b *broker.Broker, request []byte) (reply []byte, ok bool) {
	if len(request)%8 != 0 {
		return nil, false
	}
	var names []uint64
	for name := range slices.Chunk(request, 8) {
		names = append(names, binary.LittleEndian.Uint64(name))
	}
	for _, p := range b.Present(names) {
		for _, v := range [...]uint64{p.Name, p.Conn, uint64(p.Age), uint64(p.Ended)} {
			reply = binary.LittleEndian.AppendUint64(reply, v)
		}
	}
	return reply, true
}

// ServePresence makes a server without JetStream answer requests on PresenceRoute. It must be called before the cluster
// is started, and the caller must close the result.
func ServePresence(b *broker.Broker, serve func(forward.Handler) *forward.Requests) (r *forward.Requests) {
	r = serve(func(by forward.Origin, _, subject string, body []byte) bool {
		answer := AnswerPresence
		if subject == api.Prefix+OwnersRoute {
			answer = AnswerOwners
		} else if subject != api.Prefix+PresenceRoute {
			return false
		}
		reply, ok := answer(b, body)
		r.Answer(by, !ok, reply)
		return true
	})
	return r
}

func decodePresence(b []byte) (all []broker.Presence) {
	for le := binary.LittleEndian; len(b) >= presenceBytes; b = b[presenceBytes:] {
		all = append(all, broker.Presence{
			Name: le.Uint64(b), Conn: le.Uint64(b[8:]), Age: time.Duration(le.Uint64(b[16:])), Ended: time.Duration(le.Uint64(b[24:])),
		})
	}
	return all
}

// sighting is a client connection that a server has reported. opened and aliveAt are estimated times on the stream's
// clock. They are chosen to underestimate how long the connection was open.
type sighting struct {
	conn            uint64
	opened, aliveAt int64
	open            bool
}

// sessionCensus finds out which of a bucket's sessions (the owners of ephemeral keys) have an open connection on any
// server.
type sessionCensus struct {
	stream  *cluster.Stream
	opts    *Options
	stopped <-chan struct{}
	silent  sync.Map // ids of the servers that did not answer the last request; they are asked, but not waited for

	announced time.Time // when announce last reported the sessions
	version   uint64    // of the lease table at that time
}

// announce tells the servers which of their connections hold a session, periodically and after each change.
func (s *sessionCensus) announce(leases []stream.Lease, version uint64) {
	if s.opts.Dismiss == nil || version == s.version && time.Since(s.announced) < dismiss.AnnounceEvery {
		return
	}
	s.announced, s.version = time.Now(), version
	if owners := ownersOf(leases); len(owners) > 0 {
		s.opts.Dismiss.Held(s.stream, owners)
	}
}

func ownersOf(leases []stream.Lease) (owners []broker.Owner) {
	for i := range leases {
		if l := &leases[i]; l.Session() {
			owners = append(owners, broker.Owner{Name: l.Name, Conn: l.Conn})
		}
	}
	return owners
}

// take asks all servers which clients of the given sessions are connected. held contains the ids of the sessions that
// have an open connection. binds lists the sessions whose recorded connection (Conn or Since) is out of date.
func (s *sessionCensus) take(leases []stream.Lease) (held map[string]bool, binds []stream.Lease) {
	byName := make(map[uint64][]stream.Lease)
	for i := range leases {
		if l := &leases[i]; l.Session() {
			byName[l.Name] = append(byName[l.Name], *l)
		}
	}
	if len(byName) == 0 {
		return nil, nil
	}
	seen := s.ask(slices.Collect(maps.Keys(byName)))
	held, now := make(map[string]bool, len(byName)), s.stream.LogTime()
	for name, sessions := range byName {
		binds = append(binds, matchSessions(sessions, seen[name], now, held)...)
	}
	return held, binds
}

// ask queries all servers for the client connections that have one of the given name hashes, and returns them by hash.
func (s *sessionCensus) ask(names []uint64) map[uint64][]sighting {
	type report struct {
		found    []broker.Presence
		received int64
	}
	cs := s.stream
	var peers []uint64
	var request []byte
	if s.opts.Remote != nil {
		peers = s.opts.Peers()
		for _, name := range names {
			request = binary.LittleEndian.AppendUint64(request, name)
		}
	}
	sent, reports, awaited := cs.LogTime(), make(chan report, len(peers)+1), 1
	for _, id := range peers {
		_, silent := s.silent.Load(id)
		if !silent {
			awaited++
		}
		s.opts.Remote.Ask(id, cs.Account(), api.Prefix+PresenceRoute, request, presenceTimeout, func(o forward.Outcome) {
			var found []broker.Presence
			if o.Verdict == forward.Answered && !o.Refused {
				s.silent.Delete(id)
				found = decodePresence(o.Body)
			} else {
				s.silent.Store(id, true)
			}
			if !silent {
				reports <- report{found, cs.LogTime()}
			}
		})
	}
	reports <- report{s.opts.Broker.Present(names), cs.LogTime()}
	seen := make(map[uint64][]sighting, len(names))
	for range awaited {
		select {
		case r := <-reports:
			for _, p := range r.found {
				seen[p.Name] = append(seen[p.Name], sighting{p.Conn, r.received - int64(p.Age), sent - int64(p.Ended), p.Ended == 0})
			}
		case <-s.stopped:
			return nil
		}
	}
	return seen
}

// matchSessions matches the sessions of one client name with the connections of that name. It marks the sessions that
// have an open connection in held, and returns those whose recorded connection (Conn or Since) must be updated.
//
// A session moves to a new connection only if that is certainly the same client reconnecting. The new connection must
// be the only open one with the name, it must never have been open at the same time as the session's old connection,
// and no other client's session may match it.
func matchSessions(sessions []stream.Lease, seen []sighting, now int64, held map[string]bool) (binds []stream.Lease) {
	if len(sessions) == 1 && len(seen) == 1 && seen[0].conn == sessions[0].Conn { // The usual case.
		held[sessions[0].ID] = seen[0].open
		return nil
	}
	byConn, wrote := make(map[uint64]sighting, len(seen)), make(map[uint64]int64, len(sessions))
	var open []sighting // oldest first
	for _, c := range seen {
		byConn[c.conn] = c
		if c.open {
			open = append(open, c)
		}
	}
	slices.SortFunc(open, func(a, b sighting) int { return cmp.Compare(a.opened, b.opened) })
	for _, l := range sessions {
		wrote[l.Conn] = max(wrote[l.Conn], l.Since)
	}
	var orphans []stream.Lease
	for _, l := range sessions {
		own, reported := byConn[l.Conn]
		held[l.ID] = own.open
		i := slices.IndexFunc(open, func(c sighting) bool { return c.conn != l.Conn })
		if i < 0 || open[i].opened < l.Since { // No other connection, or one that is known to be another client's.
			continue
		}
		other := open[i]
		at, writes := wrote[other.conn]
		switch {
		case reported && (other.opened+int64(reconnectOverlap) < own.aliveAt || writes && at < own.aliveAt):
			l.Since = now // Record for later leaders that both connections were open at the same time.
			binds = append(binds, l)
		case !own.open:
			orphans = append(orphans, l)
		}
	}
	if len(open) != 1 || slices.ContainsFunc(orphans, func(l stream.Lease) bool { return l.Conn != orphans[0].Conn }) {
		return binds
	}
	for _, l := range orphans {
		l.Conn, l.Since = open[0].conn, open[0].opened
		held[l.ID], binds = true, append(binds, l)
	}
	return binds
}
