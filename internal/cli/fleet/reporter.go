package fleet

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

const (
	retryPauseMin, retryPauseMax = 250 * time.Millisecond, 5 * time.Second

	// A host may be unable to read its report, so it opens the bucket this often to see whether the report may be lost.
	checkInterval = 15 * time.Second

	// An export without an outcome announces itself after this long. Most have one by then, and so write only once.
	announceAfter = 500 * time.Millisecond
)

// Reporter keeps the reports of one export current, in the background.
type Reporter struct {
	js     natskv.API
	bucket string
	export Export
	notify func(string)

	latest  atomic.Pointer[Outcome]
	wake    chan struct{}
	stop    context.CancelFunc
	running sync.WaitGroup

	// These belong to run.
	permanent slot
	live      liveReport
	epoch     string    // of the bucket that has the reports
	checked   [2]uint64 // its last revision and number of entries when the permanent report was last known to exist
	announced bool      // this process has created the permanent report, so it may replace it before its first outcome
	failing   bool
}

// StartReporter starts a Reporter, which the caller must close. notify receives its failures.
func StartReporter(c kvclient.Client, bucket string, export Export, notify func(string)) *Reporter {
	c.Tolerate(kv.StreamName(bucket))
	c.Tolerate(kv.Subject(bucket, ""))
	c.Tolerate(natskv.LeaseSubject)
	// The client's own API would reconnect while this bucket has no leader, which would interrupt the export's watch.
	js := natskv.NewAPI(c.API().JetStream, &natskv.Conn{Conn: c.Conn.Conn})
	ctx, stop := context.WithCancel(context.Background())
	r := &Reporter{js: js, bucket: bucket, export: export, notify: notify, wake: make(chan struct{}, 1), stop: stop,
		permanent: slot{key: export.key()}, live: newLiveReport(export.key())}
	r.running.Go(func() { r.run(ctx) })
	return r
}

// Publish replaces the outcome to report. It does not block.
func (r *Reporter) Publish(o Outcome) {
	r.latest.Store(&o)
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Close stores the last outcome and deletes the live report. It gives up after the timeout of a request.
func (r *Reporter) Close() {
	defer time.AfterFunc(r.js.Timeout(), r.stop).Stop()
	close(r.wake)
	r.running.Wait()
	r.stop()
}

func (r *Reporter) run(ctx context.Context) {
	defer r.live.end(ctx, r.js, r.bucket)
	wake, pause := r.wake, time.Duration(0)
	for due := time.After(announceAfter); ; {
		select {
		case _, open := <-wake:
			if !open {
				wake = nil
			}
		case <-r.live.lost:
			r.live.abandon()
		case <-due:
		case <-ctx.Done():
		}
		err := r.store(ctx, wake == nil)
		if wake == nil && (err == nil || ctx.Err() != nil || natskv.Permanent(err)) {
			if err != nil {
				r.notify(fmt.Sprintf("warning: the last report to %s was not stored: %v", r.bucket, r.explain(err)))
			}
			return
		}
		r.log(err)
		if err == nil {
			pause, due = 0, time.After(checkInterval)
		} else {
			pause = min(max(2*pause, retryPauseMin), retryPauseMax)
			due = time.After(pause)
		}
	}
}

// store brings the reports up to date. While closing, it only writes an outcome that is not stored yet.
func (r *Reporter) store(ctx context.Context, closing bool) error {
	rep := report{Export: r.export, Outcome: Outcome{State: Pending}, NoLease: r.live.refusal != nil}
	if outcome := r.latest.Load(); outcome != nil {
		rep.Outcome = *outcome
	}
	if closing && (rep.State == Pending || bytes.Equal(rep.encode(), r.permanent.value)) {
		return nil
	}
	if !r.js.Conn().IsConnected() { // The requests would pile up in the connection's buffer.
		return nats.ErrDisconnected
	}
	b, err := r.open(ctx)
	if err != nil {
		return err
	}
	// The permanent report goes first, so that it has every outcome that a rollout has seen in the live one.
	if err := r.storePermanent(ctx, b, rep); err != nil || closing || !r.export.Watching {
		return err
	}
	if err := r.live.store(ctx, b, rep.live()); err != nil || rep.NoLease == (r.live.refusal != nil) {
		return err
	}
	rep.NoLease = !rep.NoLease
	if rep.NoLease {
		r.notify(fmt.Sprintf("warning: cannot get a lease in %s, so a rollout cannot tell whether this export still runs: %v", r.bucket, r.live.refusal))
	} else {
		r.notify("this export has a lease in " + r.bucket + " now")
	}
	return r.storePermanent(ctx, b, rep)
}

// open opens the bucket, and forgets the stored reports if it was recreated, restored or purged.
func (r *Reporter) open(ctx context.Context) (*natskv.Bucket, error) {
	b, gettable, err := natskv.OpenWithGettable(ctx, r.js, r.bucket)
	if err != nil {
		return nil, err
	}
	p := &r.permanent
	if b.History.ID != r.epoch {
		r.live.abandon()
	} else if p.value == nil || b.Info.State.FirstSeq <= p.revision {
		return b, nil
	}
	p.value, p.revision, r.epoch, r.checked = nil, 0, b.History.ID, [2]uint64{}
	if gettable != "" && subject.Scope(gettable).Matcher()(b.ReadSubject(p.key)) { // An earlier process may have said the same.
		if old, err := b.Latest(ctx, p.key); err == nil && old.Exists() {
			p.value, p.revision = old.Value, old.Revision
		}
	}
	return b, nil
}

// storePermanent writes a new outcome. Otherwise it only restores a missing report, so that clones do not overwrite each
// other forever, and so that an export without an outcome announces itself but keeps the report of an earlier process.
func (r *Reporter) storePermanent(ctx context.Context, b *natskv.Bucket, rep report) error {
	value, state := rep.encode(), [2]uint64{b.Info.State.LastSeq, b.Info.State.Msgs}
	switch {
	case (rep.State != Pending || r.announced) && !bytes.Equal(value, r.permanent.value):
		return r.permanent.write(ctx, b, value, nil)
	case state == r.checked && state[1] > 0: // An idle bucket is not probed, because even a refused write costs an fsync.
		return nil
	}
	created, err := r.permanent.create(ctx, b, value)
	if err == nil {
		r.checked, r.announced = state, r.announced || created
	}
	return err
}

// log tells the user when reports start to fail, and when they work again.
func (r *Reporter) log(err error) {
	switch {
	case err != nil && !r.failing:
		r.notify(fmt.Sprintf("warning: cannot report to %s, will retry: %v", r.bucket, r.explain(err)))
	case err == nil && r.failing:
		r.notify("reporting to " + r.bucket + " again")
	}
	r.failing = err != nil
}

func (r *Reporter) explain(err error) error {
	if natskv.Denied(err) {
		return fmt.Errorf("the user needs the grant write:%s:%s.>: %w", r.bucket, r.export.Host, err)
	}
	return kvclient.Explain(err, r.bucket, r.export.key())
}
