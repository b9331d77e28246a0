package fleet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Release waits for one value of the key that is its rollout's Filter. Unlike a Rollout, it accepts no other value.
type Release struct {
	Same func(a, b []byte) bool // whether two values have the same content; bytes.Equal by default

	rollout *Rollout
	origin  *natskv.Bucket
	watcher *natskv.Watcher // sees the writes that the key's history does not keep; nil after an interruption

	before *natskv.Entry   // the key's entry before the write
	past   map[uint64]bool // the answers of hadValue

	value  []byte
	equal  map[uint64]bool // the revisions that have the value: the awaited one, and its rewrites
	newest uint64          // of those
}

// ChangedError means that the key of a Release has got another value, or has lost it.
type ChangedError struct {
	Entry *natskv.Entry // the first such write; its Revision is 0 if the key has gone without one
}

func (e *ChangedError) Error() string { return "key " + e.Entry.Key + " has changed" }

// PrepareRelease must precede the write. It fails for whatever would keep the wait from starting, so that such a mistake
// publishes nothing. Like the wait, it continues through an outage, for at most limit. The caller must close the Release.
func (r *Rollout) PrepareRelease(ctx context.Context, limit time.Duration) (*Release, error) {
	var pause natskv.Backoff
	for began := time.Now(); ; {
		failover := r.Client.API().Attempt()
		p, err := r.prepareRelease(ctx)
		if err == nil || !natskv.Recoverable(err) || time.Since(began) >= limit {
			return p, err
		}
		failover(err, false)
		if !pause.Sleep(ctx) {
			return nil, ctx.Err()
		}
	}
}

func (r *Rollout) prepareRelease(ctx context.Context) (*Release, error) {
	if !kv.ValidKey(r.Filter) {
		return nil, kvclient.Explain(jetstream.ErrInvalidKey, r.Bucket, r.Filter)
	}
	if err := r.begin(ctx); err != nil {
		return nil, err
	}
	if err := r.checkExpiry(); err != nil {
		return nil, err
	}
	if _, err := r.readReports(ctx); err != nil {
		return nil, err
	}
	origin := r.start.origin
	r.Bucket, r.start = origin.Name, nil // A write to a mirror reaches all hosts of its origin.
	before, err := origin.Latest(ctx, r.Filter)
	if err != nil {
		return nil, kvclient.Explain(err, r.Bucket, r.Filter)
	}
	w, err := origin.Watch(ctx, natskv.WatchOptions{Filter: r.Filter, UpdatesOnly: true})
	if err != nil {
		return nil, kvclient.Explain(err, r.Bucket, r.Filter)
	}
	return &Release{Same: bytes.Equal, rollout: r, origin: origin, watcher: w, before: before, past: map[uint64]bool{}}, nil
}

// Close ends the watch of the key.
func (p *Release) Close() {
	if p.watcher != nil {
		p.watcher.Stop()
		p.watcher = nil
	}
}

// Wait is Rollout.Wait for a value that the key has at a revision. A *ChangedError takes precedence over any state of the
// hosts, because that may be about the other value.
func (p *Release) Wait(ctx context.Context, value []byte, revision uint64, limit time.Duration) ([]Row, error) {
	p.value, p.equal, p.newest = value, map[uint64]bool{revision: true}, revision
	return p.rollout.wait(ctx, limit, func(rows []Row) error {
		// The key is read after the reports, so it has seen every write that they are about.
		if err := p.checkKey(ctx); err != nil {
			return err
		}
		for i, row := range rows {
			// An interrupted watch may have missed another value between two equal ones.
			if row.Revision != nil && *row.Revision < p.newest && !p.equal[*row.Revision] && !row.Dead() {
				rows[i].State = Pending
			}
			if row.failure == "" {
				continue
			}
			// A repeated job must not pass because the host that has failed on its value has gone offline.
			if had, err := p.hadValue(ctx, *row.Revision); err != nil {
				return err
			} else if had {
				rows[i].State, rows[i].Skipped = row.failure, false
			}
		}
		return nil
	})
}

// hadValue reports whether the key had the awaited value at a revision. It returns false if the bucket no longer knows.
func (p *Release) hadValue(ctx context.Context, revision uint64) (had bool, err error) {
	had, known := p.past[revision]
	switch key := p.rollout.Filter; {
	case known:
	case p.equal[revision]:
		had = true
	case revision == p.before.Revision:
		had = !p.differs(p.before)
	case p.origin.Retains():
		var entries []api.PastEntry
		entries, _, err = p.origin.ReadAt(ctx, key, &api.ReadAtRequest{Revision: &revision})
		had = len(entries) == 1 && !entries[0].Deleted && !entries[0].Erased && p.Same(entries[0].Value, p.value)
	default:
		var e *natskv.Entry
		e, err = p.origin.Revision(ctx, key, revision)
		had = err == nil && !p.differs(e)
	}
	if natskv.Recoverable(err) || ctx.Err() != nil {
		return false, cmp.Or(err, ctx.Err())
	}
	p.past[revision] = had
	return had, nil
}

// checkKey fails unless all writes to the key since the awaited one are equal to it.
func (p *Release) checkKey(ctx context.Context) error {
	key := p.rollout.Filter
	latest, err := p.origin.Latest(ctx, key)
	if err != nil {
		return kvclient.Explain(err, p.origin.Name, key)
	}
	if latest.Revision < p.newest {
		return &ChangedError{&natskv.Entry{Key: key}}
	}
	for p.newest < latest.Revision {
		e, err := p.nextWrite(ctx)
		switch {
		case err != nil && p.differs(latest):
			return &ChangedError{latest}
		case err != nil:
			return fmt.Errorf("cannot read the writes to key %s: %w", key, err)
		case p.differs(e):
			return &ChangedError{e}
		}
		p.equal[e.Revision], p.newest = true, e.Revision
	}
	if p.differs(latest) { // A recreated bucket has reused the revision.
		return &ChangedError{latest}
	}
	return nil
}

func (p *Release) differs(e *natskv.Entry) bool { return !e.Exists() || !p.Same(e.Value, p.value) }

// nextWrite returns the write that follows p.newest, which must exist.
func (p *Release) nextWrite(ctx context.Context) (e *natskv.Entry, err error) {
	ctx, cancel := p.origin.API().Patient(ctx)
	defer cancel()
	for e == nil || e.Revision <= p.newest {
		if p.watcher == nil {
			p.watcher, err = p.origin.Watch(ctx, natskv.WatchOptions{Filter: p.rollout.Filter, From: p.newest + 1})
			if err != nil {
				return nil, err
			}
		}
		if e, err = p.watcher.Next(ctx); err != nil {
			p.Close()
			if !errors.Is(err, natskv.ErrInterrupted) {
				return nil, err
			}
		}
	}
	return e, nil
}
