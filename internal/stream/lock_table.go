package stream

import (
	"bytes"
	"container/list"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
)

// Auxiliary records of locks. Each contender has its own, so that a handover costs the same for any length of the queue.
const (
	auxLock      = "lock/"      // + subject: JSON of lockRecord
	auxContender = "contender/" // + subject, a space, ticket 8 big endian: | ticket uv | not before sv | repeated 1 | Acquire |

	auxSafeLocks = "safe-locks" // | expired holders uv |; present once the rules of format 14 apply
	auxReleased  = "released/"  // + subject: see timedRecords
	auxFinal     = "final/"     // + finalID: see timedRecords

	contenderOverhead, finalIDOverhead = 256, 64 // see Stream.AuxiliaryBytes

	// A listing shows this many waiters of a lock, and this many characters of each.
	listedWaiters, listedWaiterRunes = 64, 48
)

// LockTable holds the locks of a bucket that are in use. The stream's owner goroutine holds mu to change it, but reads it
// without the mutex. Any goroutine may call the exported methods.
type LockTable struct {
	bytes   atomic.Int64  // of the contenders
	safe    atomic.Bool   // see withSafeLocks
	expired atomic.Uint64 // holders, since safe was set

	released timedRecords // the revisions that free locks have left
	final    timedRecords // the ids of final releases

	mu    sync.RWMutex
	byKey map[string]*lock // by subject

	// These belong to the owner, and are empty between log entries.
	dirty []*lock         // see settleLocks
	wakes []chan struct{} // closed once the entry is committed to the engine
}

type lock struct {
	lockRecord
	subject string
	queue   list.List // of *contender, in order of arrival; the holder, if there is one, is the first
	byID    map[string]*list.Element

	stored []byte // the record in the engine
	dirty  bool
}

// lockRecord is the replicated state of a lock, apart from its contenders.
type lockRecord struct {
	Tickets uint64 `json:"tickets"`          // the next contender's ticket
	Token   uint64 `json:"token,omitempty"`  // of the first contender; 0 if that is waiting
	Reason  string `json:"reason,omitempty"` // why the waiters wait

	// Timer is a lease that cannot be renewed, and Cause identifies the wait that its expiry ends; see obstacle.
	Timer string `json:"timer,omitempty"`
	Cause string `json:"cause,omitempty"`

	Replaceable uint64 `json:"replaceable,omitempty"` // the revision of a dead holder's value, which the next overwrites
	Epoch       string `json:"epoch,omitempty"`       // the epoch in which earlier holders are known to have stopped

	Run lockRun `json:"run,omitzero"` // of the latest holder; from format 14

	// These describe the contenders that use ordinary writes; see lock_fallback.go.
	GuardTTL time.Duration    `json:"guard_ttl,omitempty"`
	Fallback []fallbackWaiter `json:"fallback,omitempty"`
}

type contender struct {
	Acquire
	ticket    uint64
	notBefore int64 // log time until which it allows for a holder of an earlier epoch
	repeated  bool  // more than one acquire was applied; see Release.Abandon

	changed chan struct{} // not replicated; see LockTable.Status
}

func (c *contender) auxKey() string {
	return string(binary.BigEndian.AppendUint64([]byte(auxContender+c.Subject+" "), c.ticket))
}

func (c *contender) save(tx storage.Tx) {
	b := append(binary.AppendVarint(binary.AppendUvarint(nil, c.ticket), c.notBefore), flagByte(c.repeated))
	tx.SetAux(c.auxKey(), c.appendTo(b))
}

// first returns the holder, or else the next waiter, or nil.
func (l *lock) first() *contender { return contenderAt(l.queue.Front()) }

func contenderAt(e *list.Element) *contender {
	if e == nil {
		return nil
	}
	return e.Value.(*contender)
}

// granted reports whether c was given the lock. It may have been deposed since.
func (l *lock) granted(c *contender) bool { return l.Token != 0 && c == l.first() }

func (l *lock) waiting() int {
	if l.Token != 0 {
		return l.queue.Len() - 1
	}
	return l.queue.Len()
}

func (l *lock) holderTTL() time.Duration {
	if l.Token != 0 {
		return l.first().ttl()
	}
	return l.GuardTTL
}

// Locks returns the bucket's locks.
func (s *Stream) Locks() *LockTable { return &s.locks }

func (t *LockTable) find(subj, id string) (*lock, *contender) {
	if l := t.byKey[subj]; l != nil {
		return l, contenderAt(l.byID[id])
	}
	return nil, nil
}

// Status returns the state of a contender. Unless that is api.LockLost, changed is closed when the state changes, or
// when a waiter's key turns out to hold data.
func (t *LockTable) Status(subj, id string) (status api.LockStatus, changed <-chan struct{}) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	switch l, c := t.find(subj, id); {
	case c == nil:
		return api.LockStatus{State: api.LockLost}, nil
	case !l.granted(c):
		status = api.LockStatus{State: api.LockWaiting, Lease: c.Lease, Reason: l.Reason, HolderTTL: l.holderTTL()}
		if l.Reason == api.LockReasonOccupied {
			status.Hint = api.LockHintOccupied
		}
		return status, c.changed
	case l.Reason == api.LockReasonDeposed:
		return api.LockStatus{State: api.LockLost, Reason: l.Reason}, nil
	case planted.TokenIsTicket.On():
		return api.LockStatus{State: api.LockHeld, Token: c.ticket + 1, Lease: c.Lease}, c.changed
	default:
		return api.LockStatus{State: api.LockHeld, Token: l.Token, Lease: c.Lease}, c.changed
	}
}

// Subjects returns the subjects of the locks in order.
func (t *LockTable) Subjects() []string {
	t.mu.RLock()
	all := make([]string, 0, len(t.byKey))
	for subj := range t.byKey { // order: sorted below
		all = append(all, subj)
	}
	t.mu.RUnlock()
	slices.Sort(all)
	return all
}

// Describe returns a lock without its key. ok is false if it has no contender.
func (t *LockTable) Describe(subj string) (info api.LockInfo, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	l := t.byKey[subj]
	if l == nil || l.first() == nil {
		return info, false
	}
	info = api.LockInfo{Reason: l.Reason, Waiting: l.waiting(), Waiters: []string{}}
	for e := l.queue.Front(); e != nil && len(info.Waiters) < listedWaiters; e = e.Next() {
		if c := contenderAt(e); !l.granted(c) {
			info.Waiters = append(info.Waiters, fmt.Sprintf("%.*s", listedWaiterRunes, c.Value))
		} else {
			info.Token, info.Lease, info.Value = l.Token, c.Lease, c.Value
		}
	}
	return info, true
}

// Counts returns the figures for the bucket's metrics.
func (t *LockTable) Counts() (n api.LockCounts) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, l := range t.byKey { // order: sums
		n.Waiters += l.waiting()
		if l.Token != 0 {
			n.Held++
		}
	}
	n.Expired = t.expired.Load()
	return n
}

// countExpiry counts a holder that ended without a release. The count is replicated, so that a restart, which replays the
// log, does not count it again.
func (t *LockTable) countExpiry(tx storage.Tx) {
	if t.safe.Load() {
		t.expired.Add(1)
		tx.SetAux(auxSafeLocks, binary.AppendUvarint(nil, t.expired.Load()))
	}
}

// HolderTTLs returns, by subject, the TTL of each holder that may be running.
func (t *LockTable) HolderTTLs() map[string]time.Duration {
	t.mu.RLock()
	defer t.mu.RUnlock()
	all := make(map[string]time.Duration)
	for subj, l := range t.byKey { // order: the result is a map
		if ttl := l.holderTTL(); ttl > 0 {
			all[subj] = ttl
		}
	}
	return all
}

// touch notes that a message of a subject was stored or removed.
func (t *LockTable) touch(subj string) {
	if len(t.byKey) == 0 {
		return
	}
	subj, _ = kv.LockOf(subj)
	if l := t.byKey[subj]; l != nil && !l.dirty {
		l.dirty, t.dirty = true, append(t.dirty, l)
	}
}

func newLock(subj string) *lock { return &lock{subject: subj, byID: make(map[string]*list.Element)} }

// join appends a contender to the queue of l, which may be new.
func (t *LockTable) join(tx storage.Tx, l *lock, c *contender) {
	c.ticket = l.Tickets
	c.save(tx)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byKey[l.subject] = l
	l.Tickets++
	t.link(l, c)
}

func (t *LockTable) link(l *lock, c *contender) {
	c.changed = make(chan struct{})
	l.byID[c.ID] = l.queue.PushBack(c)
	t.bytes.Add(c.bytes())
}

// leave removes a holder or a waiter.
func (t *LockTable) leave(tx storage.Tx, l *lock, c *contender) {
	tx.DeleteAux(c.auxKey())
	t.touch(l.subject)
	t.mu.Lock()
	defer t.mu.Unlock()
	if l.granted(c) {
		l.Token = 0
	}
	l.queue.Remove(l.byID[c.ID])
	delete(l.byID, c.ID)
	t.bytes.Add(-c.bytes())
	t.wakes = append(t.wakes, c.changed)
}

// setState changes the fields of a lock that other goroutines read.
func (t *LockTable) setState(l *lock, token uint64, reason string, guardTTL time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	wake := func(c *contender) { t.wakes, c.changed = append(t.wakes, c.changed), make(chan struct{}) }
	switch {
	case token != 0 && (token != l.Token || reason != l.Reason):
		wake(l.first())
	case reason == api.LockReasonOccupied && reason != l.Reason:
		for e := l.queue.Front(); e != nil; e = e.Next() {
			wake(contenderAt(e))
		}
	}
	l.Token, l.Reason, l.GuardTTL = token, reason, guardTTL
}

// save stores the record of a lock, or removes a lock that has nothing left to remember.
func (t *LockTable) save(tx storage.Tx, l *lock) {
	if l.first() == nil && l.Timer == "" && l.Replaceable == 0 {
		tx.DeleteAux(auxLock + l.subject)
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.byKey, l.subject)
	} else if record := appendJSON(nil, &l.lockRecord); !bytes.Equal(record, l.stored) {
		tx.SetAux(auxLock+l.subject, record)
		l.stored = record
	}
}

// notify wakes the requests that wait for the contenders whose state has changed.
func (t *LockTable) notify() {
	for _, changed := range t.wakes {
		close(changed)
	}
	t.wakes = nil
}

// load reads the locks, and links them to their leases, which must be loaded.
func (t *LockTable) load(r storage.Reader, leases *LeaseTable) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byKey = make(map[string]*lock)
	t.bytes.Store(0)
	check := func(ok bool, key string) bool {
		if !ok {
			err = fmt.Errorf("stream: malformed lock record %q", key)
		}
		return ok
	}
	record, safe := r.Aux(auxSafeLocks)
	expired, size := binary.Uvarint(record)
	check(!safe || size > 0, auxSafeLocks)
	t.safe.Store(safe)
	t.expired.Store(expired)
	r.AuxRange(auxLock, func(key string, b []byte) bool {
		l := newLock(strings.Clone(key[len(auxLock):]))
		t.byKey[l.subject], l.stored = l, bytes.Clone(b)
		return check(json.Unmarshal(b, &l.lockRecord) == nil && (l.Timer == "" || leases.bind(l.Timer, l.subject, "")), key)
	})
	r.AuxRange(auxContender, func(key string, b []byte) bool {
		d := fields.Reader{B: b}
		c := &contender{ticket: d.Uvarint(), notBefore: d.Varint(), repeated: d.Byte() != 0}
		acquire, malformed := decodeAcquire(d.B)
		l := t.byKey[acquire.Subject]
		if !check(!d.Bad && malformed == nil && l != nil, key) {
			return false
		}
		c.Acquire = acquire
		t.link(l, c) // The keys of one lock sort by ticket.

		// The revoked lease of a deposed holder is gone, or has become the lock's timer.
		return check(c.Lease == l.Timer || leases.bind(c.Lease, l.subject, c.ID) || l.granted(c), key)
	})
	for subj, l := range t.byKey { // order: any offender will do
		check(l.waiting() >= 0, auxLock+subj)
	}
	return errors.Join(err, t.released.load(r, auxReleased), t.final.load(r, auxFinal))
}
