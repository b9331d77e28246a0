package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/lock"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// LockBucket holds the locks that elect one `cleat backup --follow` process per backup target. A backup of the whole
// account omits this bucket.
const LockBucket = kv.BackupLocks

const lockTTLMin, lockTTLMax = 4 * time.Second, 10 * time.Second

// election decides which of several backup followers is active. It only avoids duplicate work, because each follower
// writes to its own directory and cannot damage another's backup. A follower therefore also runs without the lock,
// unless the target shows that another one is writing checkpoints.
type election struct {
	held    atomic.Bool
	failing atomic.Bool // the lock cannot be used, for example because the account is full
	changed chan struct{}
}

// contend acquires the lock whenever it can, and holds it until ctx is done.
func (f *Follower) contend(ctx context.Context) {
	e := &f.election
	backoff := natskv.Backoff{Max: restartPauseMax}
	for {
		l, err := f.acquire(ctx)
		if err == nil {
			e.held.Store(true)
			e.failing.Store(false)
			loop.Wake(e.changed)
			select {
			case <-ctx.Done():
			case <-l.Lost():
			}
			e.held.Store(false)
			_ = l.Release() // If the release fails, the lock expires.
			backoff.Reset()
		} else if ctx.Err() == nil && !e.failing.Swap(true) {
			f.Notify(fmt.Sprintf("cannot use the lock, so the backup runs without it: %v", f.Session.Explain(err)))
			loop.Wake(e.changed)
		}
		if !backoff.Sleep(ctx) {
			return
		}
	}
}

func (f *Follower) acquire(ctx context.Context) (*lock.Lock, error) {
	if err := f.createLockBucket(ctx); err != nil {
		return nil, fmt.Errorf("create bucket %s: %w", LockBucket, err)
	}
	host, _ := os.Hostname() // The value only helps people to find the holder.
	key := sha256.Sum256([]byte(f.Store.Target.String() + "\n" + strings.Join(f.Selection, " ")))
	return f.source().Lock(ctx, lock.Options{Bucket: LockBucket, Key: fmt.Sprintf("follower-%x", key[:8]),
		Value: fmt.Appendf(nil, "%s:%d", host, os.Getpid()), TTL: min(max(f.Interval, lockTTLMin), lockTTLMax), Wait: lock.Forever, Notify: f.Notify})
}

func (f *Follower) createLockBucket(ctx context.Context) error {
	_, err := f.Session.JS.KeyValue(ctx, LockBucket)
	if !errors.Is(err, jetstream.ErrBucketNotFound) {
		return err
	}
	for _, replicas := range []int{3, 1} {
		_, err = f.Session.JS.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: LockBucket, Replicas: replicas, MaxBytes: 1 << 20,
			Description: "Locks of cleat backup create --follow"})
		if err == nil || errors.Is(err, jetstream.ErrBucketExists) {
			return nil
		}
		if !natskv.Permanent(err) {
			break
		}
	}
	return err
}

// standBy waits until this follower should become active: it holds the lock, or no checkpoint has reached the target
// for a while. It also returns if the lock is unusable, unless this follower has just yielded to another.
func (f *Follower) standBy(ctx context.Context, yielded bool) {
	e := &f.election
	seen, _ := f.refresh(ctx)
	tick := time.NewTicker(max(f.idleMax()+2*f.Interval, 2*lockTTLMin))
	defer tick.Stop()
	for !e.held.Load() && (yielded || !e.failing.Load()) && !f.Session.Conn.IsClosed() {
		select {
		case <-ctx.Done():
			return
		case <-e.changed:
		case <-tick.C:
			latest, err := f.refresh(ctx)
			if err != nil { // The age metric keeps growing, which raises an alert.
				continue
			}
			if !latest.After(seen) {
				f.Notify("no other follower is writing checkpoints, so this one starts without the lock")
				return
			}
			seen = latest
		}
	}
}

// refresh reads the target to learn what other followers have written, and returns the time of the latest checkpoint.
func (f *Follower) refresh(ctx context.Context) (latest time.Time, err error) {
	c, err := f.Store.catalog(ctx)
	if err != nil {
		return latest, err
	}
	if p, err := f.source().origin(ctx); err == nil && p.owner() != (Owner{}) {
		f.owner.Store(new(p.owner()))
	}
	owner := f.knownOwner()
	for _, h := range c.committed() {
		if !slices.Equal(h.Selection, f.Selection) || h.Problem != "" || owner != (Owner{}) && h.Owner != (Owner{}) && h.Owner != owner {
			continue
		}
		f.noteComplete(h.Complete)
		if h.Follow {
			latest = later(latest, h.To)
		}
	}
	return latest, nil
}

// errYield stops a follower that duplicates the work of another.
var errYield = errors.New("another follower is active")

// checkRivals returns errYield if a follower with precedence has written a checkpoint after the given time. The lock's
// holder has precedence, and otherwise the follower with the lowest Writer id.
func (f *Follower) checkRivals(ctx context.Context, owner Owner, since time.Time) error {
	if f.election.held.Load() {
		return nil
	}
	c, err := f.Store.catalog(ctx)
	if err != nil {
		return err
	}
	for _, h := range c.of(owner).committed() {
		if h.Follow && h.Writer != f.id && h.To.After(since) && slices.Equal(h.Selection, f.Selection) && (h.Locked || h.Writer < f.id) {
			return errYield
		}
	}
	return nil
}
