package stream

import (
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Auxiliary records of leases.
const (
	auxLeasesOn = "leases-on" // present after the first lease command
	auxLease    = "lease/"    // + id: | extensions 8 | until 8 | conn 8 | since 8 |, big endian
	auxLeased   = "leased/"   // + subject: the id of its lease

	leaseRecordBytes = 32
)

// LeaseExtensionsMax is how many consecutive leader changes restart the TTL of a lease that is not renewed. The limit
// keeps repeated elections from extending the lease of a dead holder forever.
const LeaseExtensionsMax = 3

// Lease is the replicated state of a lease. Its deadline is not part of it: only the leader knows of renewals.
//
// A session is a lease that is created by a connection's first ephemeral key and deleted with its last key.
type Lease struct {
	ID   string
	TTL  time.Duration // 0 for a session, which follows the bucket's configuration
	Keys int

	// Timer marks a lease that measures a wait of a lock. Clients can neither see nor use it.
	Timer bool

	// Extensions counts the leader changes since the last logged renewal. Each of the first LeaseExtensionsMax new
	// leaders restarts the TTL and records the new deadline, in log time, in Until. Once Extensions exceeds that
	// maximum, new leaders enforce Until.
	Extensions uint64
	Until      int64

	// Name and Conn identify the connection that holds a session; see broker.Presence. That connection was still open
	// at the log time Since. Another connection that was opened before Since overlapped with it, so it cannot be the
	// same client reconnecting.
	Name, Conn uint64
	Since      int64
}

// Session reports whether the lease belongs to a connection.
func (l *Lease) Session() bool { return l.TTL == 0 }

// Lifetime returns how long the lease lasts without a renewal.
func (l *Lease) Lifetime(cfg *api.StreamConfig) time.Duration {
	if l.Session() {
		return cfg.SessionTTL()
	}
	return l.TTL
}

// parseLease returns the lease that an id describes.
func parseLease(id string) (l Lease, ok bool) {
	if ttl, ok := api.ParseLeaseID(id); ok {
		return Lease{ID: id, TTL: ttl}, true
	}
	name, conn, ok := api.ParseSessionID(id)
	return Lease{ID: id, Name: name, Conn: conn}, ok
}

// LeaseTable holds the leases of a stream and the keys that are attached to them. The stream's owner goroutine holds mu
// to change it, but reads it without the lock. Any goroutine may call the exported methods.
type LeaseTable struct {
	recorded atomic.Bool // auxLeasesOn
	count    atomic.Int64
	version  atomic.Uint64
	anyEnded atomic.Bool // ended is not empty

	mu    sync.RWMutex
	byID  map[string]*leaseEntry
	byKey map[string]*leaseEntry // by subject
	ended []Lease                // see TakeEnded; not part of the replicated state

	successions successions
}

type leaseEntry struct {
	Lease
	keys map[string]struct{}

	// lock is the subject of the lock that the lease belongs to, or "". contender is empty for its timer.
	lock, contender string

	heirs    []heir // oldest first; see successions
	released []releasedKey
}

// Leases returns the stream's leases.
func (s *Stream) Leases() *LeaseTable { return &s.leases }

// LeasesOn reports whether the stream acts on lease headers. If it does not, propose the EncodeLeasesOn command before
// the first message that has a lease header.
func (s *Stream) LeasesOn() bool { return s.leases.on(s.settings.Load()) }

func (t *LeaseTable) on(set *settings) bool { return set != nil && set.Leases || t.recorded.Load() }

// Len returns the number of leases.
func (t *LeaseTable) Len() int { return int(t.count.Load()) }

// Version changes whenever a lease is created, changed or removed. Attaching and detaching keys does not count.
func (t *LeaseTable) Version() uint64 { return t.version.Load() }

// Get returns a lease.
func (t *LeaseTable) Get(id string) (Lease, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if e := t.byID[id]; e != nil {
		return e.Lease, true
	}
	return Lease{}, false
}

// Append appends all leases to a list, in no particular order.
func (t *LeaseTable) Append(all []Lease) []Lease {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, e := range t.byID { // order: the state machine does not use the result
		all = append(all, e.Lease)
	}
	return all
}

// TakeEnded returns the sessions that have expired or were revoked since the last call. A session that merely lost its
// last key is not among them.
func (t *LeaseTable) TakeEnded() (ended []Lease) {
	if !t.anyEnded.Load() {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.anyEnded.Store(false)
	ended, t.ended = t.ended, nil
	return ended
}

func (t *LeaseTable) noteEnded(l Lease) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.ended) < api.LeasesMax { // Nothing calls TakeEnded in an offline tool.
		t.ended = append(t.ended, l)
		t.anyEnded.Store(true)
	}
}

func (t *LeaseTable) load(r storage.Reader) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.version.Add(1)
	t.byID, t.byKey = make(map[string]*leaseEntry), make(map[string]*leaseEntry)
	t.successions = successions{writers: make(map[connection]writer), inherited: make(map[string]*leaseEntry), forgotten: r.State().LastTime}
	_, on := r.Aux(auxLeasesOn)
	t.recorded.Store(on)
	r.AuxRange(auxLease, func(key string, b []byte) bool {
		l, ok := parseLease(strings.Clone(key[len(auxLease):]))
		if !ok || len(b) != leaseRecordBytes {
			err = fmt.Errorf("stream: malformed lease record %q", key)
			return false
		}
		be := binary.BigEndian
		l.Extensions, l.Until, l.Conn, l.Since = be.Uint64(b), int64(be.Uint64(b[8:])), be.Uint64(b[16:]), int64(be.Uint64(b[24:]))
		t.byID[l.ID] = &leaseEntry{Lease: l}
		return true
	})
	t.count.Store(int64(len(t.byID)))
	if err != nil {
		return err
	}
	r.AuxRange(auxLeased, func(key string, id []byte) bool {
		e := t.byID[string(id)]
		if e == nil {
			err = fmt.Errorf("stream: the stored key attachment %q refers to lease %q, which does not exist", key, id)
			return false
		}
		t.link(strings.Clone(key[len(auxLeased):]), e)
		return true
	})
	return err
}

// save creates a lease or replaces its state.
func (t *LeaseTable) save(tx storage.Tx, l Lease) *leaseEntry {
	b := make([]byte, 0, leaseRecordBytes)
	for _, v := range [...]uint64{l.Extensions, uint64(l.Until), l.Conn, uint64(l.Since)} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	tx.SetAux(auxLease+l.ID, b)
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.byID[l.ID]
	if e == nil {
		e = new(leaseEntry)
		t.byID[l.ID] = e
		t.count.Add(1)
	}
	e.Lease = l
	t.version.Add(1)
	return e
}

// bind links a lease to a lock, and reports whether the lease exists. The link is stored in the lock's records.
func (t *LeaseTable) bind(id, lock, contender string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.byID[id]
	if e != nil {
		e.lock, e.contender, e.Timer = lock, contender, contender == ""
	}
	return e != nil
}

// drop removes a lease that has no keys, unless it is gone already.
func (t *LeaseTable) drop(tx storage.Tx, id string) {
	if t.byID[id] == nil {
		return
	}
	tx.DeleteAux(auxLease + id)
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byID, id)
	delete(t.successions.inherited, id)
	t.count.Add(-1)
	t.version.Add(1)
}

// attach adds a subject, which must not have a lease yet, to the lease e.
func (t *LeaseTable) attach(tx storage.Tx, subj string, e *leaseEntry) {
	tx.SetAux(auxLeased+subj, []byte(e.ID))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.link(subj, e)
}

func (t *LeaseTable) link(subj string, e *leaseEntry) {
	if e.keys == nil {
		e.keys = make(map[string]struct{})
	}
	t.byKey[subj], e.keys[subj] = e, struct{}{}
	e.Keys = len(e.keys)
}

// detach releases a subject from its lease e.
func (t *LeaseTable) detach(tx storage.Tx, subj string, e *leaseEntry) {
	tx.DeleteAux(auxLeased + subj)
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byKey, subj)
	delete(e.keys, subj)
	e.Keys = len(e.keys)
}

// idOfKey returns the lease that a key is attached to, or "". Any goroutine may call it.
func (t *LeaseTable) idOfKey(subj string) string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if e := t.byKey[subj]; e != nil {
		return e.ID
	}
	return ""
}

// subjectsOf returns the keys of a lease, in no particular order. Any goroutine may call it.
func (t *LeaseTable) subjectsOf(id string) (subjects []string) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if e := t.byID[id]; e != nil {
		for subj := range e.keys { // order: the state machine does not use the result
			subjects = append(subjects, subj)
		}
	}
	return subjects
}
