package stream

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// A connection that takes over a session of its name is an heir. It may be the same client reconnecting, or a restarted
// process; only its writes tell which (ADR 30). Every replica notes those writes in memory, so that a new leader can
// decide too. The notes are not replicated, and no verdict depends on them. Without them, the heir keeps the keys.

const (
	writersMax  = 1 << 16 // named connections whose writes are remembered
	writerTTLs  = 6       // for how many session TTLs; failovers can delay the end of a session
	heirsMax    = 8       // of one session
	releasedMax = 16      // keys that one session remembers having lost
)

// connection identifies a client connection; see Lease.Name.
type connection struct{ name, conn uint64 }

// writer is what a named connection has done to ephemeral keys.
type writer struct {
	first   int64 // when it first wrote a key that it did not hold
	rewrote bool  // it has written a key of another session of its name
}

type heir struct {
	connection
	opened, until int64 // until is one session TTL later
}

type releasedKey struct {
	subject string
	at      int64
}

// successions holds the notes. LeaseTable.mu guards it, and the fields heirs and released of each session.
type successions struct {
	writers   map[connection]writer
	order     []connection // by writer.first
	forgotten int64        // writes up to this time may be missing
	inherited map[string]*leaseEntry
}

func (l *Lease) named() bool { return l.Session() && l.Name != l.Conn }

// noteWrite records that the connection by has written a key that is attached to was, which may be nil.
func (a *apply) noteWrite(by Lease, was *leaseEntry) {
	if !by.named() || (was != nil && was.ID == by.ID) {
		return
	}
	t := a.leaseTable()
	t.mu.Lock()
	defer t.mu.Unlock()
	s, c := &t.successions, connection{by.Name, by.Conn}
	s.forget(a.stamp - writerTTLs*int64(a.set.Config.SessionTTL()))
	if _, known := s.writers[c]; !known {
		s.writers[c], s.order = writer{first: a.stamp}, append(s.order, c)
	}
	if was == nil || was.Name != by.Name {
		return
	}
	s.markRewrite(c)
	for _, h := range was.heirs { // They were the same client, if it has reconnected again.
		s.markRewrite(h.connection)
	}
}

// noteRenewal is noteWrite for a touch or an increment, which leaves the key in its session.
func (a *apply) noteRenewal(subj string, block []byte) {
	if was := a.leaseTable().byKey[subj]; was != nil && was.Session() {
		if by, ok := parseLease(string(header.Get(block, api.HeaderSession))); ok && by.Name == was.Name {
			a.noteWrite(by, was)
		}
	}
}

func (s *successions) markRewrite(c connection) {
	if w, known := s.writers[c]; known {
		s.writers[c] = writer{first: w.first, rewrote: true}
	}
}

func (s *successions) forget(before int64) {
	for len(s.order) > 0 && (len(s.order) >= writersMax || s.writers[s.order[0]].first < before) {
		s.forgotten = s.writers[s.order[0]].first
		delete(s.writers, s.order[0])
		s.order = s.order[1:]
	}
}

// noteRelease records that a session has lost a key, because an heir that creates it again is rewriting it.
func (a *apply) noteRelease(e *leaseEntry, subj string) {
	if e.named() {
		t := a.leaseTable()
		t.mu.Lock()
		defer t.mu.Unlock()
		e.released = append(e.released[max(len(e.released)+1-releasedMax, 0):], releasedKey{subj, a.stamp})
	}
}

// noteHeir records that the session e is about to pass to the connection that next names.
func (a *apply) noteHeir(e *leaseEntry, next Lease) {
	if next.Conn == e.Conn || next.Conn == 0 {
		return
	}
	t := a.leaseTable()
	t.mu.Lock()
	defer t.mu.Unlock()
	h := heir{connection{next.Name, next.Conn}, next.Since, next.Since + int64(a.set.Config.SessionTTL())}
	e.heirs = append(e.heirs[max(len(e.heirs)+1-heirsMax, 0):], h)
	t.successions.inherited[e.ID] = e
}

// Abandoned returns the sessions whose heir appears to be a restarted process. In the session TTL after it connected, it
// has written a key that it did not inherit, and so far it has rewritten none that it did. now is a log time.
func (t *LeaseTable) Abandoned(now int64) (sessions []Lease) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, e := range t.successions.inherited { // order: the state machine does not use the result
		e.heirs = slices.DeleteFunc(e.heirs, func(h heir) bool { return now >= h.until && !t.restarted(e, h) })
		if len(e.heirs) == 0 {
			delete(t.successions.inherited, id)
		} else if now >= e.heirs[0].until {
			sessions = append(sessions, e.Lease)
		}
	}
	return sessions
}

func (t *LeaseTable) restarted(e *leaseEntry, h heir) bool {
	w, wrote := t.successions.writers[h.connection]
	if !wrote || w.rewrote || w.first > h.until || h.opened <= t.successions.forgotten {
		return false
	}
	own := api.SessionID(h.name, h.conn)
	return !slices.ContainsFunc(e.released, func(k releasedKey) bool {
		// The key may have expired during the reconnect, and h.opened is only an estimate.
		recent := time.Duration(h.opened-k.at) < time.Duration(h.until-h.opened)
		return recent && t.byKey[k.subject] != nil && t.byKey[k.subject].ID == own
	})
}

// KeepInherited exempts a session's heirs so far from Abandoned.
func (t *LeaseTable) KeepInherited(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.successions.inherited[id]; e != nil {
		e.heirs = nil
	}
}
