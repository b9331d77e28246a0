package fleet

import (
	"bytes"
	"context"
	"encoding/json"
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

	// A host may be unable to read its report, so it asks this often whether the bucket was recreated, restored or purged.
	epochInterval = 15 * time.Second

	// An export without an outcome announces itself after this long. Most have one by then, and so write only once.
	announceAfter = 500 * time.Millisecond
)

// Reporter keeps the report of one export current, in the background.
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
	stored    []byte // nil if unknown
	epoch     string // of the bucket that has stored
	revision  uint64 // of the last confirmed write
	failing   bool
	announced bool
}

// StartReporter starts a Reporter, which the caller must close. notify receives its failures.
func StartReporter(c kvclient.Client, bucket string, export Export, notify func(string)) *Reporter {
	c.Tolerate(kv.StreamName(bucket))
	c.Tolerate(kv.Subject(bucket, ""))
	// The client's own API would reconnect while this bucket has no leader, which would interrupt the export's watch.
	js := natskv.NewAPI(c.API().JetStream, &natskv.Conn{Conn: c.Conn.Conn})
	ctx, stop := context.WithCancel(context.Background())
	r := &Reporter{js: js, bucket: bucket, export: export, notify: notify, wake: make(chan struct{}, 1), stop: stop}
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

// Close stores the last outcome, and gives up after the timeout of a request.
func (r *Reporter) Close() {
	defer time.AfterFunc(r.js.Timeout(), r.stop).Stop()
	close(r.wake)
	r.running.Wait()
	r.stop()
}

func (r *Reporter) run(ctx context.Context) {
	wake, pause := r.wake, time.Duration(0)
	for due := time.After(announceAfter); ; {
		select {
		case _, open := <-wake:
			if !open {
				wake = nil
			}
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
			pause, due = 0, time.After(epochInterval)
		} else {
			pause = min(max(2*pause, retryPauseMin), retryPauseMax)
			due = time.After(pause)
		}
	}
}

// store writes the latest outcome, unless the bucket has it. A closing Reporter does not ask whether it still has.
func (r *Reporter) store(ctx context.Context, closing bool) error {
	outcome := r.latest.Load()
	if outcome == nil {
		if closing || r.announced {
			return nil
		}
		return r.announce(ctx)
	}
	value, err := json.Marshal(report{r.export, *outcome})
	if err != nil || closing && bytes.Equal(value, r.stored) {
		return err
	}
	if !r.js.Conn().IsConnected() { // The requests would pile up in the connection's buffer.
		return nats.ErrDisconnected
	}
	b, gettable, err := natskv.OpenWithGettable(ctx, r.js, r.bucket)
	if err != nil {
		return err
	}
	e := &natskv.Entry{Key: r.export.key(), Value: value}
	if b.History.ID != r.epoch || r.stored != nil && b.Info.State.FirstSeq > r.revision { // The report may be lost.
		r.stored, r.revision = nil, 0
		if gettable != "" && subject.Scope(gettable).Matcher()(b.ReadSubject(e.Key)) { // An earlier process may have said the same.
			if old, err := b.Latest(ctx, e.Key); err == nil && old.Exists() {
				r.stored, r.revision = old.Value, old.Revision
			}
		}
		r.epoch = b.History.ID
	}
	if bytes.Equal(value, r.stored) {
		return nil
	}
	r.stored = nil
	// A write that has timed out may still arrive. The condition keeps it from replacing a later report.
	revision, err := b.Write(ctx, e, &r.revision)
	if natskv.WrongRevision(err) {
		revision, err = b.Write(ctx, e, nil)
	}
	if err == nil {
		r.stored, r.revision = value, revision
	}
	return err
}

// announce makes a rollout wait for an export that has no outcome yet, because its key is missing or its first check is
// slow. It never replaces a report.
func (r *Reporter) announce(ctx context.Context) error {
	value, err := json.Marshal(report{r.export, Outcome{State: Pending}})
	if err != nil {
		return err
	}
	if !r.js.Conn().IsConnected() {
		return nats.ErrDisconnected
	}
	b, err := natskv.Open(ctx, r.js, r.bucket)
	if err == nil {
		_, err = b.Write(ctx, &natskv.Entry{Key: r.export.key(), Value: value}, new(uint64))
	}
	if err != nil && !natskv.WrongRevision(err) {
		return err
	}
	r.announced = true
	return nil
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
