package lock

import (
	"context"
	"encoding/json"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	guardSuffix = kv.LockGuardSuffix
	queueSuffix = kv.LockQueueSuffix

	// claimHeader marks a key's value as an unleased lock. The header contains the holder's ID and TTL. If the holder has
	// rewritten the key, which changes its revision, the header also contains the original fencing token.
	claimHeader = "Cleat-Lock"
)

// guard is the body of the guard key.
type guard struct {
	ID     string        `json:"id"`
	TTL    time.Duration `json:"ttl,omitempty"`    // 0 once released by a version before 0.4; later versions empty the guard
	Sent   time.Duration `json:"sent,omitempty"`   // send time on an unleased holder's clock; needed if the ack is lost
	Leased bool          `json:"leased,omitempty"` // the holder renews a lease instead of this key
}

// guardOf parses the guard key. It returns the zero guard if the entry holds none.
func guardOf(e *natskv.Entry) (g guard) {
	if json.Unmarshal(e.Value, &g) != nil {
		return guard{}
	}
	return g
}

// queueOf parses the queue key. A waiter is an ID, a space and the start of its value. Releases before 0.4 write only
// the ID.
func queueOf(e *natskv.Entry) (waiters []string) {
	if json.Unmarshal(e.Value, &waiters) != nil {
		return nil
	}
	return waiters
}

// claim is the content of claimHeader.
type claim struct {
	id    string
	ttl   time.Duration
	token uint64
}

func (c claim) String() string {
	text := c.id + " " + c.ttl.String()
	if c.token != 0 {
		text += " " + strconv.FormatUint(c.token, 10)
	}
	return text
}

// claimOf parses the claimHeader of an entry. It returns the zero claim if the entry is not an unleased lock.
func claimOf(e *natskv.Entry) claim {
	fields := strings.Fields(e.Header.Get(claimHeader))
	if !e.Exists() || len(fields) < 2 {
		return claim{}
	}
	c := claim{id: fields[0], token: e.Revision}
	var err error
	if c.ttl, err = time.ParseDuration(fields[1]); err == nil && len(fields) > 2 {
		c.token, err = strconv.ParseUint(fields[2], 10, 64)
	}
	if err != nil {
		return claim{}
	}
	return c
}

// sighting is an entry and the local time at which its revision was first seen.
type sighting struct {
	*natskv.Entry
	since time.Time
}

// state is one process's view of a lock. It belongs to one goroutine at a time.
type state struct {
	bucket                *natskv.Bucket
	key                   string
	value, guard, waiters sighting
	interrupted           bool             // a watch was interrupted since the last refresh
	unanswered            map[string]write // by key, the last write if its outcome is unknown

	history    string        // the id of the bucket's history
	rewound    time.Time     // when a new history may have dropped the keys of a running holder
	rewoundTTL time.Duration // of the last holder known before that

	changes chan *natskv.Entry // nil reports an interruption
	stop    func()
}

// write is a compare-and-swap.
type write struct {
	entry    *natskv.Entry
	expected uint64
}

// newState reads a lock's keys and starts to watch them. The caller must call stop.
func newState(ctx context.Context, b *natskv.Bucket, key string) (*state, error) {
	s := &state{bucket: b, key: key, history: b.History.ID, unanswered: map[string]write{}, changes: make(chan *natskv.Entry)}
	if h := b.History; h.Cause == api.CauseMemoryLost { // The other causes involve an operator, and outlast a TTL.
		s.rewound = time.Now().Add(-max(0, b.Info.TimeStamp.Sub(h.Time)))
	}
	if err := s.readAll(ctx); err != nil {
		return nil, err
	}
	for _, e := range []*natskv.Entry{s.guard.Entry, s.waiters.Entry} {
		if e.Exists() {
			return nil, ErrKeyInUse.Errorf("key %s > %s has a value, but the lock needs that key for itself", b.Name, e.Key)
		}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var watches sync.WaitGroup
	for _, filter := range []string{key, key + "._cleat.*"} {
		watches.Go(func() {
			failed := false
			b.Follow(ctx, natskv.WatchOptions{Filter: filter}, func(e *natskv.Entry, err error) {
				if e == nil { // Report an interruption when the next watch has delivered its initial values.
					resumed := failed && err == nil
					failed = err != nil
					if !resumed {
						return
					}
				}
				select {
				case s.changes <- e:
				case <-ctx.Done():
				}
			})
		})
	}
	s.stop = func() { cancel(); watches.Wait() }
	return s, nil
}

func (s *state) slot(key string) *sighting {
	switch key {
	case s.key:
		return &s.value
	case s.key + guardSuffix:
		return &s.guard
	case s.key + queueSuffix:
		return &s.waiters
	}
	return nil
}

// see records an entry from a watch or a write, unless a later one is known.
func (s *state) see(e *natskv.Entry) {
	if e == nil {
		s.interrupted = true
	} else if slot := s.slot(e.Key); slot != nil && e.Revision > slot.Revision {
		*slot = sighting{e, time.Now()}
	}
}

// refresh rereads all keys. It is needed after an interruption, because a new epoch may have lower revisions. It checks
// the epoch last, so that the keys of a new one are never taken for a release.
func (s *state) refresh(ctx context.Context) error {
	s.rewoundTTL = max(s.rewoundTTL, s.currentGuard().TTL)
	err := s.readAll(ctx)
	if err == nil {
		err = s.checkHistory(ctx)
	}
	err = s.bucket.Resolve(ctx, err)
	s.interrupted = err != nil
	return err
}

// checkHistory rereads all keys if the bucket has a new history.
func (s *state) checkHistory(ctx context.Context) error {
	now, err := s.bucket.Reopen(ctx)
	if err != nil || now.History.ID == s.history {
		return err
	}
	s.rewound, s.rewoundTTL = time.Now(), max(s.rewoundTTL, s.currentGuard().TTL)
	if err = s.readAll(ctx); err == nil {
		s.history = now.History.ID
	}
	return err
}

func (s *state) readAll(ctx context.Context) error {
	return s.read(ctx, s.key+guardSuffix, s.key, s.key+queueSuffix)
}

// read refreshes the cached entries of keys from the server. Unlike a watch, it notices entries that were removed
// without a delete marker.
func (s *state) read(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		e, err := s.bucket.Last(ctx, key)
		if err != nil {
			return err
		}
		if slot := s.slot(key); slot.Entry == nil || e.Revision != slot.Revision || !slot.Created.IsZero() && !e.Created.Equal(slot.Created) {
			*slot = sighting{e, time.Now()}
		}
	}
	return nil
}

// swap writes an entry with compare-and-swap on the last revision seen for its key. After a conflict it rereads the
// key.
func (s *state) swap(ctx context.Context, e *natskv.Entry) error {
	return s.send(ctx, write{e, s.slot(e.Key).Revision})
}

func (s *state) send(ctx context.Context, w write) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	e := w.entry
	revision, err := s.bucket.Write(ctx, e, &w.expected)
	switch {
	case err == nil:
		e.Revision = revision
		s.see(e)
	case natskv.WrongRevision(err):
		if err := s.read(ctx, e.Key); err != nil {
			return err
		}
	case !natskv.NoEffect(err):
		s.unanswered[e.Key] = w
		return err
	default:
		return err
	}
	delete(s.unanswered, e.Key)
	return err
}

// settle learns the outcome of the writes that were canceled or timed out, so that they can be undone. A read could
// overtake such a write, so settle repeats it: at most one of the two is stored.
func (s *state) settle(ctx context.Context) error {
	for _, key := range []string{s.key + guardSuffix, s.key, s.key + queueSuffix} {
		if w, ok := s.unanswered[key]; ok {
			if err := s.send(ctx, w); err != nil && !natskv.Permanent(err) {
				return err
			}
		}
	}
	return nil
}

// swapMarker compare-and-swaps the guard or the queue, which are stored as delete markers with a JSON body.
func (s *state) swapMarker(ctx context.Context, suffix string, body any, header nats.Header) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	return s.swap(ctx, &natskv.Entry{Key: s.key + suffix, Value: data, Header: header, Operation: kv.Delete})
}

func (s *state) currentGuard() guard { return guardOf(s.guard.Entry) }

func (s *state) queue() []string { return queueOf(s.waiters.Entry) }

// plain reports whether the lock's key holds a value without claimHeader. That is either a leased lock or an ordinary
// value, and a contender never overwrites it.
func (s *state) plain() bool { return s.value.Exists() && claimOf(s.value.Entry).id == "" }

// leaseID returns the lease that the lock's key is attached to, or "".
func (s *state) leaseID() string { return leaseOf(s.value.Entry) }

func leaseOf(e *natskv.Entry) string {
	if !e.Exists() {
		return ""
	}
	return e.Header.Get(api.HeaderLease)
}

// leaseExpired reports whether the lock's key was deleted by the expiry of the guard's lease.
func (s *state) leaseExpired() bool {
	return s.value.Header.Get(api.HeaderLeaseEnd) == "expired" && s.value.Revision > s.guard.Revision
}

// expiry returns the time, on this process's clock, by which the last holder has certainly stopped. It is valid only if
// the holder does not renew the guard, and the key is not plain.
func (s *state) expiry() time.Time {
	switch g := s.currentGuard(); {
	case g.Leased && s.leaseExpired():
		return s.value.since
	case g.Leased: // The key was taken from its holder, whose renewals have failed since.
		return later(s.guard.since, s.value.since).Add(g.TTL)
	case g.ID != "":
		return s.guard.since.Add(g.TTL)
	case s.bucket.Info.Config.MaxAge > 0:
		// The guard was released, or the bucket's TTL has removed it. That TTL is never shorter than a lock's.
		return s.guard.since
	}
	// If the key still has a claim, its holder may be alive, because compacting the bucket removes the guard.
	return later(s.guard.since, s.value.since).Add(claimOf(s.value.Entry).ttl)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
