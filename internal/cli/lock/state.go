// Package lock implements locks and elections on any bucket, with compare-and-swap and watches only.
//
// A lock named KEY uses three keys:
//
//	KEY               the holder's value; its revision is the fencing token
//	KEY._cleat.lease  rewritten by every renewal, so that KEY keeps its revision and can fence other writes
//	KEY._cleat.queue  the waiters, in order of arrival
//
// The last two are delete markers with a body, so listings and exports omit them.
//
// Mutual exclusion rests on the lease alone, and every write to it is a compare-and-swap. The holder trusts a lease for
// one TTL from the moment before it sent the write. A contender replaces a lease only after it has itself seen the same
// revision for one TTL. The contender cannot see a write before it was sent, so its TTL never starts before the
// holder's. Each uses its own monotonic clock, and no clocks are compared. A stale watch or read can delay a contender
// but cannot make its write succeed. The queue only decides who tries first.
package lock

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	leaseSuffix = "._cleat.lease"
	queueSuffix = "._cleat.queue"

	// claimHeader marks a key's value as a lock. The header contains the holder's ID and TTL. If the holder has
	// rewritten the key, which changes its revision, the header also contains the original fencing token.
	claimHeader = "Cleat-Lock"
)

// lease is the body of the lease key.
type lease struct {
	ID   string        `json:"id"`
	TTL  time.Duration `json:"ttl,omitempty"`  // 0 after a release
	Sent time.Duration `json:"sent,omitempty"` // send time on the holder's clock; needed if the write's ack is lost
}

// claim is the content of claimHeader.
type claim struct {
	id    string
	ttl   time.Duration
	token uint64
}

func (c claim) header() nats.Header {
	text := c.id + " " + c.ttl.String()
	if c.token != 0 {
		text += " " + strconv.FormatUint(c.token, 10)
	}
	return nats.Header{claimHeader: {text}}
}

// claimOf parses the claimHeader of an entry. It returns the zero claim if the entry is not a lock.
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
	value, lease, waiters sighting

	changes chan *natskv.Entry
	stop    func()
}

// newState reads a lock's keys and starts to watch them. The caller must call stop.
func newState(ctx context.Context, b *natskv.Bucket, key string) (*state, error) {
	s := &state{bucket: b, key: key, changes: make(chan *natskv.Entry)}
	if err := s.read(ctx, key+leaseSuffix, key, key+queueSuffix); err != nil {
		return nil, err
	}
	for _, e := range []*natskv.Entry{s.lease.Entry, s.waiters.Entry} {
		if e.Exists() {
			return nil, &cli.Error{Code: cli.ExitConflict, Hints: []string{"delete it, or choose another name for the lock"},
				Err: fmt.Errorf("key %s > %s has a value, but the lock needs that key for itself", b.Name, e.Key)}
		}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var watches sync.WaitGroup
	for _, filter := range []string{key, key + "._cleat.*"} {
		watches.Go(func() {
			b.Follow(ctx, natskv.WatchOptions{Filter: filter}, func(e *natskv.Entry, _ error) {
				if e != nil {
					select {
					case s.changes <- e:
					case <-ctx.Done():
					}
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
	case s.key + leaseSuffix:
		return &s.lease
	case s.key + queueSuffix:
		return &s.waiters
	}
	return nil
}

// see records an entry from a watch or a write, unless a later one is known.
func (s *state) see(e *natskv.Entry) {
	if slot := s.slot(e.Key); slot != nil && e.Revision > slot.Revision {
		*slot = sighting{e, time.Now()}
	}
}

// read refreshes the cached entries of keys from the server. Unlike a watch, it notices entries that were removed
// without a delete marker.
func (s *state) read(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		e, err := s.bucket.Last(ctx, key)
		if err != nil {
			return err
		}
		if slot := s.slot(key); slot.Entry == nil || e.Revision != slot.Revision {
			*slot = sighting{e, time.Now()}
		}
	}
	return nil
}

// swap writes an entry with compare-and-swap on the last revision seen for its key. After a conflict it rereads the
// key.
func (s *state) swap(ctx context.Context, e *natskv.Entry) error {
	revision, err := s.bucket.Write(ctx, e, &s.slot(e.Key).Revision)
	if natskv.Conflict(err) {
		if err := s.read(ctx, e.Key); err != nil {
			return err
		}
	}
	if err == nil {
		e.Revision = revision
		s.see(e)
	}
	return err
}

// swapMarker is swap for the lease and the queue.
func (s *state) swapMarker(ctx context.Context, suffix string, body any) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	return s.swap(ctx, &natskv.Entry{Key: s.key + suffix, Value: data, Operation: kv.Delete})
}

// currentLease returns the last lease seen, or the zero lease if the lease key holds none.
func (s *state) currentLease() (l lease) {
	if json.Unmarshal(s.lease.Value, &l) != nil {
		return lease{}
	}
	return l
}

func (s *state) queue() (ids []string) {
	if json.Unmarshal(s.waiters.Value, &ids) != nil {
		return nil
	}
	return ids
}

// foreign reports whether the lock's key holds an ordinary value instead of a lock. Such a value is never overwritten.
func (s *state) foreign() bool { return s.value.Exists() && claimOf(s.value.Entry).id == "" }

// expiry returns the time, on this process's clock, by which the current holder's lease has certainly expired unless it
// is renewed.
func (s *state) expiry() time.Time {
	if l := s.currentLease(); l.ID != "" {
		return s.lease.since.Add(l.TTL)
	}
	if s.bucket.Info.Config.MaxAge > 0 {
		// The lease key is missing, so the bucket's TTL has removed it. The bucket's TTL is never shorter than a
		// lease's, so the lease has already expired.
		return s.lease.since
	}
	// The lease key is missing, but the holder may be alive. The lease is stored in the body of a delete marker, and
	// compacting the bucket removes delete markers. Wait one TTL.
	return later(s.lease.since, s.value.since).Add(claimOf(s.value.Entry).ttl)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
