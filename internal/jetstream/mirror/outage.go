package mirror

import (
	"cmp"
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream"
)

// While a mirror hears from its origin, the origin decides when a key has reached the bucket's TTL. Otherwise the
// mirror's leader removes such keys, by the TTL that the origin has last reported (ADR 28).

const (
	cutOffAfter = pushBeat + pushBeat/2 // without contact

	// The bounds of the pause between two checks. The lower one batches the keys of a busy bucket.
	outageCheckMin = 100 * time.Millisecond
	outageCheckMax = 500 * time.Millisecond

	// outageSettles is how long the origin must be back before its recorded TTL counts as confirmed.
	outageSettles = 3 * time.Second
)

// outageWatch ends keys while the origin is away. It has its own goroutine, because a turn and the pruner both wait for
// the origin.
type outageWatch struct {
	c       *copier
	started time.Time
	back    time.Time // since when the origin is heard; zero while it is not
	settled bool      // the record is up to date for that contact

	next    uint64 // the revisions before it are superseded, exempt or removed
	written int64  // when it was stored, or 0 if that is unknown
}

// watchOutages starts the outageWatch once it is needed. Only the pruner's goroutine calls it.
func (p *pruner) watchOutages() {
	target := p.c.to.stream.Machine()
	if p.watching || target == nil {
		return
	}
	if target.OriginTTL() == 0 && (p.ttlChecked || target.Outage(p.c.key).TTL == 0) {
		p.ttlChecked = true
		return
	}
	p.watching = true
	p.outages.Go(func() {
		defer p.c.contain()
		w := outageWatch{c: p.c, started: time.Now()}
		for pause := time.Duration(0); p.c.wait(nil, pause); {
			pause = w.check()
		}
	})
}

// check returns the time until the next check.
func (w *outageWatch) check() time.Duration {
	cs := w.c.to.stream
	target := cs.Machine()
	if target == nil || !w.c.to.svc.cluster.Understands(meta.FormatMirrorTTL) {
		return outageCheckMax
	}
	heard, ttl := w.c.heard(), target.OriginTTL()
	if time.Since(heard) < cutOffAfter {
		w.back, w.written = cmp.Or(w.back, heard), 0
		w.settled = w.settled || w.settle(target, ttl)
		return outageCheckMax
	}
	w.back, w.settled = time.Time{}, false
	if ttl == 0 || time.Since(w.started) < cutOffAfter { // The origin gets a chance to correct its TTL after a restart.
		return outageCheckMax
	}
	if through := cs.LogTime() - int64(ttl); w.written <= through && w.endKeys(target, ttl, through) != nil {
		return outageCheckMax
	}
	switch left := time.Duration(w.written + int64(ttl) - cs.LogTime()); {
	case w.written == 0:
		return outageCheckMax
	case left <= -outageCheckMin: // a backlog
		return 0
	default:
		return min(max(left, outageCheckMin), outageCheckMax)
	}
}

// endKeys removes some of the keys that were last written by the given time.
func (w *outageWatch) endKeys(target *stream.Stream, ttl time.Duration, through int64) error {
	step, err := target.KeysWrittenBy(through, w.next)
	if err != nil {
		return err
	}
	if record := target.Outage(w.c.key); len(step.Keys) > 0 && record.TTL == 0 {
		record.TTL, record.First = ttl, step.Keys[0].Seq
		if err := w.commit(record.Encode()); err != nil {
			return err
		}
	}
	for part := range target.SplitRemovals(step.Keys, stream.StepSizesOf(target.Config()).Mirrored) {
		if err := w.commit(stream.AppendMirroredRemovals(nil, target.State().LastSeq, part)); err != nil {
			return err
		}
	}
	w.next, w.written = step.Next, step.Time
	return nil
}

// settle closes the record of an outage, and reports whether that is done. If the origin has raised its TTL meanwhile,
// the mirror lacks keys that it cannot copy again, and must say so.
func (w *outageWatch) settle(target *stream.Stream, ttl time.Duration) bool {
	record, cs := target.Outage(w.c.key), w.c.to.stream
	if record.TTL == 0 {
		return true
	}
	next := stream.Outage{Missed: record.Missed, Written: record.Written}
	if ttl > 0 && ttl <= record.TTL {
		return w.c.confirmedRules(w.back) && w.commit(next.Encode()) == nil
	}
	next.Written = min(cs.LogTime()-int64(record.TTL), target.NewestTime())
	after, err := target.SeqAtTime(time.Unix(0, next.Written+1))
	next.Missed = &api.Missed{Seqs: api.SeqSpan{record.First, max(after-1, record.First)}, Time: time.Now().UTC(), Expired: true}
	if old := record.Lacks(ttl, cs.LogTime()); old != nil {
		next.Missed.Seqs[0] = old.Seqs.First()
	}
	if err != nil || w.commit(next.Encode()) != nil {
		return false
	}
	if next.Lacks(ttl, cs.LogTime()) != nil {
		w.c.to.svc.opts.Logger.Warn("A mirror lacks keys that it ended by an outdated TTL while it was cut off; write them again, or create the mirror again",
			"account", cs.Account(), "stream", cs.Name(), "origin", w.c.source.Name, "first", record.First, "last", next.Missed.Seqs.Last())
	}
	return true
}

var errCopierClosed = errors.New("the copier is closed")

// commit proposes a command and waits for its outcome.
func (w *outageWatch) commit(command []byte) error {
	outcome := make(chan error, 1)
	w.c.to.stream.Propose(command, cluster.WaiterFunc(func(result any, err error) {
		if r, _ := result.(*stream.Result); err == nil && r.Err != nil {
			err = r.Err
		}
		outcome <- err
	}))
	select {
	case err := <-outcome:
		return err
	case <-w.c.done:
		return errCopierClosed
	}
}

// heard returns when the copier last had contact with an origin that is able to expire keys.
func (c *copier) heard() time.Time {
	c.mu.Lock()
	at, failing := c.mu.active, c.mu.err != nil
	c.mu.Unlock()
	if o := c.pushed.Load(); o != nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		if failing && at.Before(o.mu.heard) { // A mirror that has stopped still checks its origin.
			return at
		}
		return o.mu.heard
	}
	if cs := c.to.svc.cluster.Stream(c.to.stream.Account(), c.source.Name); cs == nil || (cs.Machine() != nil && !cs.Progress().HasLeader()) {
		return time.Time{}
	}
	return at
}
