package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/cli/lock"
)

// LockBucket holds the locks that elect one `cleat backup --follow` process per backup target. A backup of the whole
// account omits this bucket.
const LockBucket = "cleat-backup"

const (
	lockTTLMin, lockTTLMax = 4 * time.Second, 10 * time.Second
	restartPauseMax        = 30 * time.Second
	finalCheckpointWait    = 10 * time.Second
	standbyRefresh         = time.Minute
)

// Follower backs up streams continuously. Several may run for one backup target, and the one that holds the target's
// lock does the work.
type Follower struct {
	Store   *Store
	Session *cli.Session
	Options
	Interval     time.Duration // the most that the backup may lag
	FullInterval time.Duration

	active   atomic.Bool
	complete atomic.Pointer[time.Time] // of the last complete checkpoint; nil if there is none
	gaps     atomic.Int64
}

// Run backs up continuously until ctx is done, and then writes a last checkpoint. It fails only if the follower cannot
// start.
func (f *Follower) Run(ctx context.Context) error {
	f.Selection = normalize(f.Selection)
	if err := f.refresh(ctx); err != nil {
		return err
	}
	v, err := source{kvclient.Client{Session: f.Session}}.survey(ctx, f.Selection)
	if err == nil {
		err = v.check(f.Selection)
	}
	if err != nil && cli.ExitCode(err) != cli.ExitUnavailable {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var standby sync.WaitGroup
	defer standby.Wait()
	defer cancel()
	standby.Go(func() {
		for pause(ctx, standbyRefresh) {
			if !f.active.Load() {
				_ = f.refresh(ctx) // If this fails, the backup age metric keeps growing, which raises an alert.
			}
		}
	})
	started := false
	for wait := retryPause; ; wait = min(2*wait, restartPauseMax) {
		before := f.complete.Load()
		err := f.lead(ctx)
		if f.complete.Load() != before {
			started, wait = true, retryPause
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case f.Session.Conn.IsClosed(), !started && (cli.ExitCode(err) == cli.ExitAuth || errors.Is(err, os.ErrPermission)):
			return err
		}
		if f.Notify(fmt.Sprintf("the backup was interrupted, will retry: %v", err)); !pause(ctx, wait) {
			return nil
		}
	}
}

// refresh reads the target to learn when the last complete checkpoint was written, possibly by another follower.
func (f *Follower) refresh(ctx context.Context) error {
	c, err := f.Store.catalog(ctx)
	if err != nil {
		return err
	}
	for _, h := range c.committed() {
		if slices.Equal(h.Selection, f.Selection) {
			f.noteComplete(h.Complete)
		}
	}
	return nil
}

func (f *Follower) noteComplete(at time.Time) {
	for old := f.complete.Load(); !at.IsZero() && (old == nil || at.After(*old)); old = f.complete.Load() {
		f.complete.CompareAndSwap(old, &at)
	}
}

// lead acquires the target's lock and backs up for as long as it holds the lock. The lock only avoids duplicate work.
// Two followers cannot damage a backup, because each writes to its own directory.
func (f *Follower) lead(ctx context.Context) error {
	if err := f.createLockBucket(ctx); err != nil {
		return fmt.Errorf("create bucket %s for the lock: %w", LockBucket, f.Session.Explain(err))
	}
	host, _ := os.Hostname() // The value only helps people to find the holder.
	key := sha256.Sum256([]byte(f.Store.Target.String() + "\n" + strings.Join(f.Selection, " ")))
	l, err := lock.Acquire(ctx, f.Session, lock.Options{Bucket: LockBucket, Key: fmt.Sprintf("follower-%x", key[:8]),
		Value: fmt.Appendf(nil, "%s:%d", host, os.Getpid()), TTL: min(max(f.Interval, lockTTLMin), lockTTLMax), Wait: lock.Forever, Notify: f.Notify})
	if err != nil {
		return f.Session.Explain(err)
	}
	defer func() { _ = l.Release() }() // If the release fails, the lock expires.
	f.active.Store(true)
	defer f.active.Store(false)

	// The work context outlives ctx, so that the final checkpoint can still be written.
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() {
		defer cancel()
		select {
		case <-work.Done():
		case <-l.Lost():
		case <-ctx.Done():
			pause(work, finalCheckpointWait)
		}
	})
	if err = f.follow(work, ctx.Done()); l.Err() != nil {
		return l.Err()
	}
	return err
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
		if refusal(err) == nil {
			break
		}
	}
	return err
}

// follow writes checkpoints until stop is closed or a write to the target fails. When a periodic full copy is due, a
// second writer makes it while the current writer continues. The second writer takes over once their time ranges
// overlap, so no point in time is left uncovered.
func (f *Follower) follow(ctx context.Context, stop <-chan struct{}) error {
	w, err := f.takeOver(ctx)
	if err != nil {
		return err
	}
	defer func() { w.close() }()
	ctx, cancel := context.WithCancel(ctx)
	var next *writer
	copied := make(chan error, 1)
	defer func() {
		if cancel(); next != nil {
			<-copied //nolint:errcheck // The copy was cancelled.
			next.close()
		}
	}()
	// The backup may lag by at most f.Interval. Tick twice as often, which leaves half of that time to write a
	// checkpoint.
	tick := time.NewTicker(f.Interval / 2)
	defer tick.Stop()
	var failure string
	var fullAfter time.Time
	for stopping := false; ; {
		var successor *writer
		select {
		case err := <-copied:
			if successor, next = next, nil; err != nil {
				f.Notify(fmt.Sprintf("the periodic full copy failed, will retry: %v", err))
				successor.close()
				successor, fullAfter = nil, time.Now().Add(min(f.FullInterval, 5*time.Minute))
			}
		default:
		}
		failed, err := f.step(ctx, w)
		if err == nil && successor != nil {
			w, successor = successor, w
			f.Notify("following in backup " + w.head.ID + " after a new full copy")
			failed, err = f.step(ctx, w)
		}
		if successor != nil {
			successor.close()
		}
		if err != nil {
			return err
		}
		if failed != nil && failed.Error() != failure {
			failure = failed.Error()
			f.Notify("the backup is falling behind, will retry: " + failure)
		} else if failed == nil && failure != "" {
			failure = ""
			f.Notify("the backup has caught up")
		}
		if stopping {
			return nil
		}
		if next == nil && failed == nil && w.head.To.Sub(w.head.From) >= f.FullInterval && time.Now().After(fullAfter) {
			next = f.Store.newWriter(f.Session, f.Options, true)
			go func(next *writer) {
				failed, err := f.step(ctx, next)
				if err == nil && next.head.Manifests == 0 {
					err = failed
				}
				copied <- err
			}(next)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-stop:
			stopping = true
		case <-tick.C:
		}
	}
}

// step writes one backup checkpoint. failed reports that some data could not be read from the servers; the caller may
// try again with the same writer. After a non-nil err, the writer must not be used again.
func (f *Follower) step(ctx context.Context, w *writer) (failed, err error) {
	v, err := w.source.survey(ctx, f.Selection)
	if err != nil {
		return err, ctx.Err()
	}
	if len(v.streams) == 0 && (len(w.head.Streams) > 0 || !w.previous.IsZero()) {
		// Having no streams may mean that the cluster lost its data. Skip the checkpoint, because a restore uses the
		// newest one and would then restore nothing.
		return errors.New("the server reports no streams; skipped this backup checkpoint, so that a restore still uses the previous one"), nil
	}
	gaps := w.head.GapCount
	failures, err := w.checkpoint(ctx, v)
	if err != nil {
		return nil, err
	}
	f.noteComplete(w.head.Complete)
	if f.gaps.Add(int64(w.head.GapCount - gaps)); len(failures) > 0 {
		return failures[0], nil
	}
	return nil, nil
}

// takeOver returns a writer that appends incremental changes to the latest backup if possible. Otherwise the writer
// starts with a full copy.
func (f *Follower) takeOver(ctx context.Context) (*writer, error) {
	c, err := f.Store.catalog(ctx)
	if err != nil {
		return nil, err
	}
	w := f.Store.newWriter(f.Session, f.Options, true)
	heads := c.committed()
	if i := slices.IndexFunc(heads, func(h *head) bool { return h.Follow && slices.Equal(h.Selection, f.Selection) }); i >= 0 {
		switch h := heads[i]; {
		case !slices.Equal(h.Recipients, w.head.Recipients):
			w.previous, w.reason = h.To, "the recipients changed"
		case len(h.Recipients) > 0 && len(f.Store.identities) == 0:
			w.previous, w.reason = h.To, "a follower needs --identity to continue an encrypted backup"
		default:
			err := w.resume(ctx, c, h)
			if err == nil {
				f.Notify(fmt.Sprintf("following in backup %s, which continues %s", w.head.ID, h.ID))
				return w, nil
			}
			if asDamage(err) == nil && cli.ExitCode(err) != cli.ExitAuth {
				return nil, err
			}
			w.previous, w.reason = h.To, "cannot continue the previous backup: "+err.Error()
		}
	}
	f.Notify("following in backup " + w.head.ID + ", starting with a full copy")
	return w, nil
}

// resume makes w continue backup h. It reads and verifies the files of h and its ancestors, in order to work out which
// revisions each stream still stores (see model).
func (w *writer) resume(ctx context.Context, c *catalog, h *head) error {
	line, err := w.store.timeline(ctx, c, h)
	if err != nil {
		return err
	}
	tracks := map[string]*track{}
	for name := range line.segments {
		s := line.current(name)
		if s == nil {
			continue
		}
		state, err := w.store.replay(ctx, &point{name: name, segment: s}, true)
		if err != nil {
			return err
		}
		tracks[name] = &track{base: s.base, config: s.configAt(time.Time{}), announced: true, through: s.through, last: s.last, lastTime: state.lastTime, model: state.model}
		if len(state.consumers) == 0 {
			tracks[name].consumers = noConsumers
		}
	}
	w.tracks, w.head.Parent = tracks, &parent{h.ID, h.Manifests}
	w.head.From, w.head.To, w.head.Complete = h.From, h.To, h.Complete
	maps.Copy(w.head.Streams, h.Streams)
	return nil
}
