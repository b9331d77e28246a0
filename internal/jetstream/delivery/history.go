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
// revision belongs to another history, and the watcher would keep wrong values. The request does not name a history, so
// the server can tell only if the bucket never issued the revision, or if it ended the client's watch itself.

// CheckHistory makes a watcher that resumes from another history start over with the current values, or refuses it if
// the bucket has strict resumes. source must contain every acknowledged write. by may be nil.
func (s *Set) CheckHistory(source *stream.Stream, by *broker.Client, cfg *api.ConsumerConfig) *api.Error {
	if !FailsOver(cfg) || !consumer.IsWatcher(cfg) || !s.issuesRevisions() {
		return nil
	}
	// A refused watcher stays orphaned until its client starts a new watch, because some clients retry the resume.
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

// issuesRevisions reports whether the stream is a bucket with revisions of its own. A mirror may lag behind its watcher.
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

// planOver plans the failover of a watcher to a bucket that has replaced its own. A client that is still at the announced
// position accepts the current values. Any other sees a gap and resumes, and so does every client of a strict bucket.
func (s *Set) planOver(r storage.Reader, log *changelog.Log, w *watcherState) consumer.Spec {
	startOver(&w.Config)
	spec := consumer.Spec{Config: w.Config, Start: consumer.StartOf(r, &w.Config), Delivered: consumer.Mark{Consumer: w.Delivered.Consumer}}
	if spec.FeedStart.Log = log; w.Pull != nil || s.group.Config().StrictResume() {
		spec.Delivered.Consumer += sequenceJump
	}
	return spec
}

// orphans counts, by connection, the push watchers whose bucket was deleted. Their clients are not told. They miss the
// heartbeats and resume, possibly on a new bucket that has already passed their revision.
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

// has reports whether a client has an orphaned watcher of a bucket, and optionally forgets one.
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
