package delivery

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A watcher resumes after the last revision that it has seen. If its bucket was restored or recreated meanwhile, that
// revision refers to the old bucket, and the watcher would keep wrong values. The request does not identify the
// bucket's incarnation, so the server can detect this in only two cases: the bucket never issued the revision, or this
// server ended the client's watch when the old bucket was deleted (see orphans).

// CheckHistory detects a watcher that resumes at a revision of an earlier incarnation of the bucket. It changes cfg so
// that the watcher starts over with the current values, or returns an error if the bucket has strict resumes. source
// must contain every acknowledged write. by may be nil.
func (s *Set) CheckHistory(source *stream.Stream, by *broker.Client, cfg *api.ConsumerConfig) *api.Error {
	if !FailsOver(cfg) || !consumer.IsWatcher(cfg) || !s.issuesRevisions() {
		return nil
	}
	// The orphan record is dropped when the watcher starts over. In a strict bucket it stays until the client starts a
	// new watch, because some clients retry a refused resume.
	resumes, strict := cfg.DeliverPolicy == api.DeliverByStartSequence && cfg.OptStartSeq > 1, s.group.Config().StrictResume()
	foreign := s.svc.orphans.has(orphanKey{by, s.group.Account(), s.group.Name()}, resumes != strict)
	if !resumes {
		return nil
	}
	seen := cfg.OptStartSeq - 1
	if err := source.View(func(r storage.Reader) { foreign = foreign || stream.Foreign(r, seen) }); err != nil {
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
// current values. A push client that is still at its announced consumer sequence accepts them. Any other client, and
// every client of a bucket with strict resumes, sees a sequence gap and creates a new consumer.
func (s *Set) planOver(r storage.Reader, log *changelog.Log, w *watcherState) consumer.Spec {
	startOver(&w.Config)
	spec := consumer.Spec{Config: w.Config, Start: consumer.StartOf(r, &w.Config), Delivered: consumer.Mark{Consumer: w.Delivered.Consumer}}
	if spec.FeedStart.Log = log; w.Pull != nil || s.group.Config().StrictResume() {
		spec.Delivered.Consumer += sequenceJump
	}
	return spec
}

// orphans counts, per connection, the push watchers whose bucket was deleted. Their clients are not notified. They
// notice the missing heartbeats and resume, possibly on a new bucket whose revision is already higher than theirs.
type orphans struct {
	mu  sync.Mutex
	all map[orphanKey]orphanCount
}

type orphanKey struct {
	client          *broker.Client
	account, stream string
}

type orphanCount struct {
	watchers int
	since    time.Time
}

// noteOrphans records the watchers of a bucket that was deleted.
func (s *Set) noteOrphans(consumers []*Consumer) {
	var clients []*broker.Client
	for _, c := range consumers {
		if w := stateOf(c); w != nil && c.pushWatcher && FailsOver(&w[0].Config) && s.issuesRevisions() {
			clients = append(clients, s.account.ClientsAt(w[0].clientAddress())...)
		}
	}
	o, now := &s.svc.orphans, time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.all, func(_ orphanKey, n orphanCount) bool { return now.Sub(n.since) > forgetAfter })
	for _, c := range clients {
		if o.all == nil {
			o.all = make(map[orphanKey]orphanCount)
		}
		k := orphanKey{c, s.group.Account(), s.group.Name()}
		o.all[k] = orphanCount{o.all[k].watchers + 1, now}
	}
}

// has reports whether a client has an orphaned watcher of a bucket. If forget is set, it also removes one from the
// count.
func (o *orphans) has(k orphanKey, forget bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, ok := o.all[k]
	if forget && n.watchers > 1 {
		o.all[k] = orphanCount{n.watchers - 1, n.since}
	} else if forget {
		delete(o.all, k)
	}
	return ok && time.Since(n.since) <= forgetAfter
}
