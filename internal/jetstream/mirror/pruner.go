package mirror

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	pruneKeysMax = 100_000          // removed per comparison
	prunePause   = 3 * time.Second  // shortest pause between comparisons
	pruneDuty    = 20               // the pause is also at least this many times the duration of the last listing
	pruneRecheck = 15 * time.Second // before the second comparison
	pruneRetry   = time.Minute      // longest pause between failed comparisons
	pruneIdleMax = 15 * time.Second // longest wait for a replica of the origin to reach the mirror's position
)

// pruner removes the keys from a bucket's mirror that the origin bucket no longer has. It is the fallback for an
// incomplete feed, and for origins without one.
//
// A delete normally reaches a mirror as a delete marker. If the origin compacted the marker away first, the mirror sees
// only a gap in the sequences. After a gap, the pruner lists the origin's sequences, without values. A key whose newest
// revision is not in that list was either deleted or overwritten. The pruner waits until the mirror has caught up, so
// that any overwrite is copied, and then removes the keys that are still at the missing revision.
//
// Without the feed, it repeats the comparison once after a delay, because an origin that is itself a mirror may not have
// pruned its own keys the first time.
type pruner struct {
	c    *copier
	wake chan struct{}

	// Owned by the pruner's goroutine.
	rulesDue             time.Time
	watching, ttlChecked bool // see watchOutages
	outages              sync.WaitGroup

	mu struct {
		sync.Mutex
		gap     uint64 // newest missing sequence that no comparison has covered; 0 if there is none
		origin  uint64 // group of the origin
		current uint64 // the mirror held all of the origin's messages when the origin ended at this sequence
		busy    bool   // the first comparison for a gap is due or running
		resting bool   // in the pause between comparisons
		err     error  // of the last comparison
	}
}

// staleKey is a key whose newest revision in the mirror is missing at the origin.
type staleKey struct {
	subject string
	seq     uint64
}

var errOriginBehind = errors.New("the origin stream is behind the mirror, because it lags or has lost writes")

// sawGap schedules a search for keys that were deleted in the origin, because the origin no longer had the given
// sequence. The receiver may be nil.
func (p *pruner) sawGap(seq uint64) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.gap = max(p.mu.gap, seq)
}

// cancel drops a scheduled comparison.
func (p *pruner) cancel() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.gap = 0
}

// caughtUp records that the mirror has applied all of the origin stream's messages up to seq, which was then the
// origin's last sequence. origin is that stream's id.
func (p *pruner) caughtUp(origin, seq uint64) {
	if p == nil {
		return
	}
	p.mu.Lock()
	wake := seq != p.mu.current && (p.mu.gap != 0 && !p.mu.resting || p.mu.busy) || p.mu.current == 0
	p.mu.origin, p.mu.current = origin, seq
	p.mu.Unlock()
	if wake {
		loop.Wake(p.wake)
	}
}

// status reports whether a search for keys that were deleted in the origin is pending or running, and why the last
// search failed.
func (p *pruner) status() (comparing bool, err error) {
	if p == nil {
		return false, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.busy || p.mu.gap != 0 && !p.mu.resting, p.mu.err
}

// run compares after gaps until the copier is closed.
func (p *pruner) run() {
	var recheck time.Time // zero if none is due
	var retry time.Duration
	var poll removalPoll
	defer p.outages.Wait()
	for {
		p.pollRules()
		p.watchOutages()
		p.mu.Lock()
		gap, origin, limit := p.mu.gap, p.mu.origin, p.mu.current
		first := gap != 0 && gap <= limit
		if first {
			p.mu.gap, p.mu.busy = 0, true
		}
		p.mu.Unlock()
		if !first && (recheck.IsZero() || time.Now().Before(recheck)) {
			p.pollRemovals(&poll, limit)
			if !p.c.wait(p.wake, copyHeartbeat) {
				return
			}
			continue
		}
		listed, more, err := p.compare(origin, limit)
		pause := max(prunePause, pruneDuty*listed)
		recheck = time.Time{}
		if first && !p.c.feed.live.Load() {
			recheck = time.Now().Add(pruneRecheck)
		}
		if err == nil {
			retry = 0
		} else {
			retry = min(max(2*retry, prunePause), pruneRetry)
			pause = retry
		}
		if err != nil || more {
			p.sawGap(limit)
		}
		p.mu.Lock()
		p.mu.busy, p.mu.resting, p.mu.err = false, true, err
		p.mu.Unlock()
		if !p.c.wait(nil, pause) {
			return
		}
		p.mu.Lock()
		p.mu.resting = false
		p.mu.Unlock()
	}
}

// compare removes from the mirror the keys that the origin no longer has. It considers only keys whose newest revision
// is at most limit. It returns how long listing the origin took, and whether more such keys may remain.
func (p *pruner) compare(origin, limit uint64) (listed time.Duration, more bool, err error) {
	target := p.c.to.stream.Machine()
	if target == nil {
		return 0, false, cluster.ErrUnavailable
	}
	begun := time.Now()
	stale, through, err := p.list(target, origin, limit)
	listed = time.Since(begun)
	if err != nil || len(stale) == 0 {
		return listed, false, err
	}
	for !p.isCurrent(through) {
		if !p.c.wait(p.wake, copyHeartbeat) {
			return listed, false, errOriginSilent
		}
	}
	return listed, len(stale) >= pruneKeysMax, p.remove(target, stale)
}

func (p *pruner) isCurrent(seq uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.current >= seq
}

// list compares the mirror with the sequences that the origin still has. stale lists the mirror's keys whose newest
// revision is at most limit and is missing from the origin. through is the origin's last sequence.
func (p *pruner) list(target *stream.Stream, origin, limit uint64) (stale []staleKey, through uint64, err error) {
	st := target.State()
	if st.Msgs == 0 || limit == 0 {
		return nil, 0, nil
	}
	l := listing{c: p.c, origin: origin, wake: p.wake, detail: sequencesOnly}
	through, err = l.run(st.FirstSeq, limit, func(pg *page, from uint64) (_ bool, err error) {
		stale, err = appendStale(stale, target, pg.msgs, from, min(pg.through, limit))
		return false, err
	})
	return stale, through, err
}

// appendStale appends to stale the mirror's keys whose newest revision is missing from the origin's messages. It
// considers only revisions in the range [from, through].
func appendStale(stale []staleKey, target *stream.Stream, origin []storage.Message, from, through uint64) ([]staleKey, error) {
	for from <= through && len(stale) < pruneKeysMax {
		err := target.View(func(r storage.Reader) {
			for range pageMsgsMax { // Read a bounded number of messages per view, because a view delays writes.
				seq, subj, ok := r.NextSeq(nil, from)
				if !ok || seq > through {
					from = through + 1
					return
				}
				from = seq + 1
				if _, kept := slices.BinarySearchFunc(origin, seq, bySeq); kept || subject.HasWildcard(subj) {
					continue
				}
				if s, _ := r.Subject(subj); s.Last == seq {
					stale = append(stale, staleKey{subj, seq})
				}
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return stale, nil
}

// remove purges the keys that have no newer revision.
func (p *pruner) remove(target *stream.Stream, stale []staleKey) error {
	removed := 0
	for keys := range slices.Chunk(stale, copiesMax) {
		if err := target.View(func(r storage.Reader) {
			keys = slices.DeleteFunc(keys, func(k staleKey) bool {
				s, _ := r.Subject(k.subject)
				return s.Last != k.seq
			})
		}); err != nil {
			return err
		}
		outcomes := make(chan error, len(keys))
		for _, k := range keys {
			key := &stream.Purge{Filter: k.subject, Seq: k.seq + 1}
			purge := stream.EncodeKeyPurge(key, stream.EncodePurge(key)) // The key may change before the purge is applied.
			p.c.to.stream.Propose(purge, cluster.WaiterFunc(func(result any, err error) {
				if r, ok := result.(*stream.Result); err == nil && ok && r.Err != nil {
					err = r.Err
				}
				outcomes <- err
			}))
		}
		for range keys {
			select {
			case <-p.c.done:
				return errOriginSilent
			case err := <-outcomes:
				if err != nil {
					return err
				}
			}
		}
		removed += len(keys)
	}
	if cs := p.c.to.stream; removed > 0 {
		p.c.to.svc.opts.Logger.Info("Removed keys from a mirror because they no longer exist in the origin bucket", "account", cs.Account(), "stream", cs.Name(), "keys", removed)
	}
	return nil
}
