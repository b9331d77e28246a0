package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	restartPauseMax     = 30 * time.Second
	finalCheckpointWait = 10 * time.Second
)

// Follower backs up streams continuously. Several may run for one backup target, and an election decides which of them
// does the work.
type Follower struct {
	Store   *Store
	Session *cli.Session
	Options
	Interval     time.Duration // the most that the backup may lag
	FullInterval time.Duration
	Keep         *time.Duration // prune as Store.Prune does; nil keeps everything

	id       string
	owner    atomic.Pointer[Owner] // as last reported by the server
	election election
	active   atomic.Bool
	complete atomic.Pointer[time.Time] // of the last complete checkpoint; nil if there is none
	gaps     atomic.Int64

	admitted bool // checkPlaintext has passed
}

// checkPlaintext checks only once, so that a follower continues if its files disappear or the servers get a key.
func (f *Follower) checkPlaintext(c *catalog, v *survey) error {
	if f.admitted {
		return nil
	}
	err := f.Store.checkPlaintext(c, v, f.Options)
	f.admitted = err == nil
	return err
}

func (f *Follower) source() source { return source{kvclient.Client{Session: f.Session}} }

// knownOwner returns the zero Owner until the server has reported one.
func (f *Follower) knownOwner() Owner { return *cmp.Or(f.owner.Load(), new(Owner)) }

// idleMax returns the longest time between two writes to the target while nothing changes.
func (f *Follower) idleMax() time.Duration { return min(5*f.Interval, time.Minute) }

// Run backs up continuously until ctx is done, and then writes a last checkpoint. It fails only if the follower cannot
// start.
func (f *Follower) Run(ctx context.Context) error {
	f.Selection, f.id, f.election.changed = normalize(f.Selection), rand.Text()[:10], make(chan struct{}, 1)
	if _, err := f.refresh(ctx); err != nil {
		return err
	}
	v, err := f.source().survey(ctx, f.Selection)
	if err == nil {
		if err = v.check(f.Selection); err != nil && len(v.streams) > 0 {
			f.Notify(fmt.Sprintf("warning: %v; backing up the others", err))
			err = nil
		}
	}
	if err != nil && !natskv.Recoverable(err) {
		return err
	}
	if err == nil { // Otherwise takeOver checks it.
		if c, err := f.Store.catalog(ctx); err == nil {
			if err := f.checkPlaintext(c, v); err != nil {
				return err
			}
		}
	}
	// The lock outlives ctx, so that a standby waits for the final checkpoint.
	defer background(context.WithoutCancel(ctx), f.contend)()
	f.standBy(ctx, false)
	started, backoff := false, natskv.Backoff{Max: restartPauseMax}
	for ctx.Err() == nil {
		before := f.complete.Load()
		err := f.lead(ctx)
		if f.complete.Load() != before {
			started = true
			backoff.Reset()
		}
		switch {
		case ctx.Err() != nil:
		case f.Session.Conn.IsClosed(), errors.Is(err, errPlaintext), !started && (natskv.Denied(err) || errors.Is(err, os.ErrPermission)):
			return err
		case errors.Is(err, errYield):
			f.Notify("standing by, because " + err.Error())
			f.standBy(ctx, true)
		default:
			f.Notify(fmt.Sprintf("the backup was interrupted, will retry: %v", err))
			backoff.Sleep(ctx)
		}
	}
	return nil
}

// background runs fn on a goroutine, and returns a function that cancels it and waits for it.
func background(ctx context.Context, fn func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	group.Go(func() { fn(ctx) })
	return func() {
		cancel()
		group.Wait()
	}
}

func (f *Follower) noteComplete(at time.Time) {
	if now := time.Now(); at.After(now) {
		at = now
	}
	for old := f.complete.Load(); !at.IsZero() && (old == nil || at.After(*old)); old = f.complete.Load() {
		f.complete.CompareAndSwap(old, &at)
	}
}

// lead runs the continuous backup until ctx is done or a new chain must be started.
func (f *Follower) lead(ctx context.Context) error {
	f.active.Store(true)
	defer f.active.Store(false)
	// The work context outlives ctx, so that the final checkpoint can still be written.
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		loop.Sleep(work, finalCheckpointWait)
		cancel()
	})()
	return f.follow(work, ctx.Done())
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
	f.owner.Store(new(w.head.Owner))
	ctx, cancel := context.WithCancel(ctx)
	var next *writer
	copied, audit, keeper := make(chan error, 1), &audit{f: f}, &keeper{f: f}
	defer func() {
		cancel()
		if next != nil {
			<-copied //nolint:errcheck // The copy was canceled.
			next.close()
		}
		audit.running.Wait()
		keeper.running.Wait()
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
			successor, next = next, nil
			if err != nil {
				f.Notify(fmt.Sprintf("the periodic full copy failed, will retry: %v", err))
				successor.close()
				successor, fullAfter = nil, time.Now().Add(min(f.FullInterval, 5*time.Minute))
			}
		default:
		}
		failed, err := f.step(ctx, w)
		if err == nil && successor != nil {
			w.close() // After the successor's next checkpoint, a prune may delete this backup.
			w, successor = successor, nil
			f.Notify("following in backup " + w.head.ID + " after a new full copy")
			failed, err = f.step(ctx, w)
		}
		if successor != nil {
			successor.close()
		}
		if err == nil {
			err = audit.poll(ctx, w)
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
		// Start the next full backup even if some streams keep failing, so that the chain of the others does not grow
		// without bound.
		reached := failed == nil || len(w.head.Missing) > 0 && len(w.head.Missing) < len(w.tracks)+len(w.delayed)
		if next == nil && keeper.pruned != w.head.ID { // Each backup gets a prune, however short the intervals are.
			keeper.poll(ctx, w)
		}
		if next == nil && !keeper.busy.Load() && reached && w.head.To.Sub(w.head.From) >= f.FullInterval && time.Now().After(fullAfter) {
			next = f.newWriter()
			next.head.Owner, next.head.Adopts, next.alone = w.head.Owner, w.head.Adopts, w.alone && len(w.head.Streams) == 0
			go func(next *writer) {
				failed, err := f.step(ctx, next)
				if err == nil && len(next.head.Streams) == 0 {
					err = failed
				}
				copied <- err
			}(next)
		}
		if next == nil {
			keeper.poll(ctx, w)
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

func (f *Follower) newWriter() *writer {
	w := f.Store.newWriter(f.Session, f.Options, true)
	w.head.Writer, w.saved.idleMax = f.id, f.idleMax()
	return w
}

// step writes one backup checkpoint. failed reports that some data could not be read from the servers; the caller may
// try again with the same writer. After a non-nil err, the writer must not be used again.
func (f *Follower) step(ctx context.Context, w *writer) (failed, err error) {
	began := time.Now() // Log time may be ahead of this clock, which would hide the backup's age.
	failover := w.source.API().Attempt()
	v, err := w.survey(ctx)
	switch {
	case err != nil:
		failover(err, true)
		return err, ctx.Err()
	case !w.owns(v) && w.head.Owner == Owner{} && v.owner != Owner{}:
		return nil, errors.New("the server has been upgraded, and now reports its cluster's identity")
	case !w.owns(v):
		return nil, errOwnerChanged
	case len(v.streams) == 0 && (len(w.head.Streams) > 0 || !w.alone):
		// Having no streams may mean that the cluster lost its data. A restore must not find that state.
		return errors.New("the server reports no streams; skipped this backup checkpoint, so that a restore still uses the previous one"), nil
	}
	gaps := w.head.GapCount
	w.head.Locked = f.election.held.Load()
	failures, err := w.checkpoint(ctx, v)
	if err != nil {
		return nil, err
	}
	f.gaps.Add(int64(w.head.GapCount - gaps))
	if len(failures) > 0 {
		return failures[0], nil
	}
	f.noteComplete(began)
	return nil, nil
}

// takeOver returns a writer that appends incremental changes to the owner's latest backup if possible. Otherwise the
// writer starts with a full copy.
func (f *Follower) takeOver(ctx context.Context) (*writer, error) {
	v, err := f.source().survey(ctx, f.Selection)
	if err != nil {
		return nil, err
	}
	c, err := f.Store.catalog(ctx)
	if err != nil {
		return nil, err
	}
	if err := f.checkPlaintext(c, v); err != nil {
		return nil, err
	}
	w := f.newWriter()
	if err := w.identify(ctx, c, v); err != nil {
		return nil, err
	}
	w.noteOtherOwners(c)
	heads := c.of(w.head.Owner).committed()
	if i := slices.IndexFunc(heads, func(h *head) bool { return h.Follow && slices.Equal(h.Selection, f.Selection) }); i >= 0 {
		switch h := heads[i]; {
		case h.Problem != "":
			w.previous, w.reason = h.To, "the previous backup is damaged: "+h.Problem
		case !slices.Equal(h.Recipients, w.head.Recipients):
			w.previous, w.reason = h.To, "the recipients changed"
		case len(h.Recipients) > 0 && len(f.Store.identities) == 0:
			w.previous, w.reason = h.To, "a follower needs --identity to continue an encrypted backup"
		default:
			err := w.resume(ctx, c, h, v)
			if err == nil {
				f.Notify(fmt.Sprintf("following in backup %s, which continues %s", w.head.ID, h.ID))
				return w, nil
			}
			if natskv.Recoverable(err) || ctx.Err() != nil {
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
func (w *writer) resume(ctx context.Context, c *catalog, h *head, v *survey) error {
	line, err := w.store.timeline(ctx, c, h)
	if err != nil {
		return err
	}
	if err := w.store.checkPresent(ctx, line.files); err != nil {
		return err
	}
	tracks := map[string]*track{}
	for name := range line.segments {
		s := line.current(name)
		if s == nil {
			continue
		}
		at := &point{name: name, segment: s}
		local, release, err := w.store.download(ctx, at.files())
		if err != nil {
			return err
		}
		state, err := local.replay(ctx, at, true)
		release()
		if err != nil {
			return err
		}
		tracks[name] = &track{base: s.base, config: s.configAt(time.Time{}), announced: true, through: s.through, last: s.last, lastTime: state.lastTime, model: state.model}
		if len(state.consumers) == 0 {
			tracks[name].consumers = noConsumers
		}
	}
	w.tracks = tracks
	if !w.owns(v) {
		clear(w.tracks)
		return errOwnerChanged
	}
	w.head.Parent, w.chain, w.surveyed = &parent{h.ID, h.Manifests}, line.files, h.To
	w.head.From, w.head.To, w.head.Idle, w.head.Complete = h.From, h.To, h.Idle, h.Complete
	maps.Copy(w.head.Streams, h.Streams)
	w.head.Histories = h.Histories
	if h.Histories == nil {
		w.head.Histories = line.ends()
	}
	return nil
}
