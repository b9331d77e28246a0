package delivery

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// A watcher resumes after the last revision that it has seen. If its bucket was restored or recreated meanwhile, that
// revision refers to the old bucket, and the watcher would keep wrong values. The request does not identify the
// bucket's incarnation, so the server can detect this in only two cases: the bucket never issued the revision, or this
// server ended the client's watch when the old bucket was deleted (see orphans).

// CheckHistory detects a watcher that resumes at a revision of an earlier incarnation of the bucket. It changes cfg so
// that the watcher starts over with the current values, or returns an error if the bucket has strict resumes. It also
// refuses a mirror on nats-server that would cross a jump. source must contain every acknowledged write. by may be nil.
func (s *Set) CheckHistory(source *stream.Stream, by *broker.Client, cfg *api.ConsumerConfig) *api.Error {
	if refused := s.refuseForeignMirror(source, cfg); refused != nil {
		return refused
	}
	if _, bucket := kv.BucketName(s.group.Name()); !bucket || !FailsOver(cfg) || !consumer.IsWatcher(cfg) {
		return nil
	}
	key, filters := orphanKey{by, s.group.Account(), s.group.Name()}, consumer.Filters(cfg)
	if cfg.DeliverPolicy != api.DeliverByStartSequence || cfg.OptStartSeq <= 1 {
		// The new watch replaces those that the client has stopped.
		s.svc.orphans.forget(key, func(o *orphan) bool {
			return slices.Equal(o.filters, filters) && !slices.Contains(s.account.ClientsAt(o.address), by)
		})
		return nil
	}
	// In a strict bucket the watcher stays orphaned, because some clients retry a refused resume.
	seen, strict := cfg.OptStartSeq-1, s.group.Config().StrictResume()
	orphaned := s.svc.orphans.resumedBy(key, filters, seen, !strict)
	foreign := orphaned && !comparesHistories(cfg) || source.Abandoned(seen)
	if err := source.View(func(r storage.Reader) { foreign = foreign || s.issuesRevisions() && stream.Foreign(r, seen) }); err != nil {
		return api.ErrUnavailable
	}
	switch {
	case !foreign:
	case strict:
		return api.ErrInvalidPolicy.With(fmt.Sprintf(
			"cannot resume after revision %d: the bucket was restored or recreated since, and %s is %s; start a new watch",
			seen, api.MetadataResume, api.ResumeStrict))
	default:
		startOver(cfg)
	}
	return nil
}

// comparesHistories reports whether a watcher is one of cleat's own. Before each resume, its client checks that the bucket
// continues the history that it has seen, and tells its user otherwise.
func comparesHistories(cfg *api.ConsumerConfig) bool {
	_, own := cfg.View()
	return own
}

// watchesFormerOrigin reports whether one of cleat's own watchers follows the subjects that a promoted mirror had from its
// origin. It would receive nothing more. Once it is ended, its client looks up the bucket's subjects again.
func (s *Set) watchesFormerOrigin(c *Consumer) bool {
	if !c.pushWatcher || !s.issuesRevisions() {
		return false
	}
	cfg := c.Config()
	bucket, _ := kv.BucketName(s.group.Name())
	return comparesHistories(&cfg) && cfg.FilterSubject != "" && !subject.Overlap(cfg.FilterSubject, kv.Subject(bucket, ">"))
}

// issuesRevisions reports whether the stream is a bucket that assigns its own revisions. Mirrors are excluded, because
// a watcher may legitimately be ahead of a lagging mirror.
func (s *Set) issuesRevisions() bool {
	_, bucket := kv.BucketName(s.group.Name())
	return bucket && s.group.Config().Mirror == nil
}

// startOver makes a watcher start with the current values.
func startOver(cfg *api.ConsumerConfig) {
	cfg.DeliverPolicy, cfg.OptStartSeq, cfg.OptStartTime = api.DeliverLastPerSubject, 0, nil
	if len(consumer.Filters(cfg)) == 0 {
		cfg.DeliverPolicy = api.DeliverAll
	}
}

// planOver plans the failover of a watcher whose bucket was restored or recreated. The watcher starts over with the
// current values. A push client that is still at its announced consumer sequence accepts them. Any other client, cleat's
// own, and every client of a bucket with strict resumes, sees a sequence gap and creates a new consumer.
func (s *Set) planOver(r storage.Reader, log *changelog.Log, w *watcherState) consumer.Spec {
	startOver(&w.Config)
	spec := consumer.Spec{Config: w.Config, Start: consumer.StartOf(r, &w.Config), Delivered: consumer.Mark{Consumer: w.Delivered.Consumer}}
	spec.View = consumer.ViewOf(r, &w.Config)
	spec.FeedStart.Log = log
	if w.Pull != nil || comparesHistories(&w.Config) || s.group.Config().StrictResume() {
		spec.Delivered.Consumer += sequenceJump
	}
	return spec
}

// orphans records, per connection, the push watchers whose bucket was deleted. Their clients are not notified. They
// notice the missing heartbeats and resume, possibly on a new bucket whose revision is already higher than theirs.
//
// Clients unsubscribe before they resume, just as when they stop a watcher. So an orphan's resume is recognized by its
// filters and its position.
type orphans struct {
	mu  sync.Mutex
	all map[orphanKey][]*orphan
}

type orphanKey struct {
	client          *broker.Client
	account, stream string
}

type orphan struct {
	address          string
	filters          []string
	seenMin, seenMax uint64 // bounds of the last revision that the client has received
	since            time.Time
}

// noteOrphans records the watchers of a bucket that was deleted.
func (s *Set) noteOrphans(consumers []*Consumer) {
	now := time.Now()
	s.svc.orphans.expire(now)
	for _, c := range consumers {
		w := stateOf(c)
		if w == nil || !c.pushWatcher || !FailsOver(&w[0].Config) || !s.issuesRevisions() {
			continue
		}
		o := &orphan{address: w[0].clientAddress(), filters: consumer.Filters(&w[0].Config), seenMax: w[0].Delivered.Stream, since: now}
		c.locked(func() {
			if !c.takenOver { // Otherwise the last delivery may have been another server's.
				o.seenMin = c.machine.LastDelivered()
				o.seenMax = o.seenMin
			}
		})
		for _, client := range s.account.ClientsAt(o.address) {
			s.svc.orphans.add(orphanKey{client, s.group.Account(), s.group.Name()}, o)
		}
	}
}

func (r *orphans) add(k orphanKey, o *orphan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.all == nil {
		r.all = make(map[orphanKey][]*orphan)
	}
	r.all[k] = append(r.all[k], o)
}

// expire drops the orphans that are older than forgetAfter.
func (r *orphans) expire(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for k := range r.all { // order: each is independent
		r.forgetLocked(k, func(o *orphan) bool { return now.Sub(o.since) > forgetAfter })
	}
}

// resumedBy reports whether a resume after the revision seen is that of an orphan, and optionally forgets that orphan.
func (r *orphans) resumedBy(k orphanKey, filters []string, seen uint64, forget bool) (found bool) {
	r.forget(k, func(o *orphan) bool {
		if found || seen < o.seenMin || seen > o.seenMax || time.Since(o.since) > forgetAfter || !slices.Equal(o.filters, filters) {
			return false
		}
		found = true
		return forget
	})
	return found
}

// forget drops those of a connection's orphans for which drop returns true.
func (r *orphans) forget(k orphanKey, drop func(*orphan) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetLocked(k, drop)
}

func (r *orphans) forgetLocked(k orphanKey, drop func(*orphan) bool) {
	if rest := slices.DeleteFunc(r.all[k], drop); len(rest) > 0 {
		r.all[k] = rest
	} else {
		delete(r.all, k)
	}
}
