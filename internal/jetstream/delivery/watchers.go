package delivery

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// bucketLog is the log of recent changes of a bucket's local replica. Every replica keeps one even if it has no
// watchers, because watchers of other servers may fail over to it. Until the bucket has its first watcher on any server,
// the log keeps only unwatchedBytes.
type bucketLog struct {
	source atomic.Pointer[stream.Stream] // the replica that log belongs to
	skips  atomic.Uint64
	opened atomic.Int64 // when log was, by the scheduler's clock

	mu     sync.Mutex
	log    *changelog.Log // nil if there is no replica or the stream is not a bucket
	closed bool
}

const unwatchedBytes = changelog.DefaultBytes / 8

func (s *Set) logName() changelog.Name {
	return changelog.Name{Account: s.group.Account(), Stream: s.group.Name()}
}

// trackReplica opens the change log of a new local replica and closes that of the previous one.
func (s *Set) trackReplica() {
	b := &s.changes
	if b.source.Load() == s.group.Machine() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	source := s.group.Machine()
	if b.closed || b.source.Swap(source) == source {
		return
	}
	b.drop()
	if _, bucket := kv.BucketName(s.group.Name()); bucket && source != nil {
		b.opened.Store(s.sched.clock.now())
		b.log = source.OpenChangeLog(s.svc.budget)
		if s.svc.opts.ChangeLogBytes == 0 { // A configured change_log_size applies to unwatched buckets too.
			b.log.ShortUntilWatched(s.logName(), unwatchedBytes)
		}
		s.trackStrictResume()
		if copiesEveryKey(s.group.Config().Mirror) {
			b.log.TrackHoles()
		}
	}
}

// trackStrictResume gives a bucket with strict resumes its full change log even before it has a watcher.
func (s *Set) trackStrictResume() {
	if s.group.Config().StrictResume() {
		s.svc.budget.Watched(s.logName())
	}
}

// copiesEveryKey reports whether a mirror with this origin copies all keys of a bucket. Only then does a gap in the
// mirror's revisions mean that changes were lost, rather than filtered out. origin may be nil.
func copiesEveryKey(origin *api.StreamSource) bool {
	if origin == nil {
		return false
	}
	bucket, _ := kv.BucketName(origin.Name)
	return slices.ContainsFunc(origin.Filters(), func(f string) bool { return subject.Subset(kv.Subject(bucket, ">"), f) })
}

// changeLog returns the change log of a replica, or nil, for a new consumer.
func (s *Set) changeLog(source *stream.Stream) *changelog.Log {
	s.svc.budget.Watched(s.logName())
	s.trackReplica()
	s.changes.mu.Lock()
	defer s.changes.mu.Unlock()
	if s.changes.source.Load() != source {
		return nil
	}
	return s.changes.log
}

func (b *bucketLog) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	if b.log != nil {
		b.log.Forget()
	}
	b.drop()
}

func (b *bucketLog) drop() {
	if b.log != nil {
		b.log.Close()
		b.log = nil
	}
}

// planStart decides where a new unreplicated consumer starts, given the stream state in r. If the consumer is a watcher
// that resumes from changes that are no longer stored, and the stream is configured to forbid such gaps (strict
// resume), refused is set. The caller must then not start the consumer.
func (s *Set) planStart(r storage.Reader, log *changelog.Log, cfg *api.ConsumerConfig) (spec consumer.Spec, refused *api.Error) {
	spec = consumer.Spec{Config: *cfg, Start: consumer.StartOf(r, cfg)}
	config := s.group.Config()
	feed := log != nil && readsOnlyFeed(cfg) // It reports a gap to its reader, so it is never refused.
	if !feed && (!consumer.IsWatcher(cfg) || log == nil && !config.StrictResume()) {
		return spec, nil
	}
	spec.FeedStart.Log = log
	from := consumer.ResumePoint(r, log, cfg)
	copies := feed && cfg.FeedMode() != api.FeedValues // A view reloads after a gap.
	switch {
	case feed:
	case cfg.DeliverPolicy == api.DeliverByStartSequence && log != nil:
		spec.View = s.resumedView(r, cfg)
	default:
		spec.View = consumer.ViewOf(r, cfg)
	}
	if from == 0 {
		if copies {
			spec.FeedStart.Salvage(r)
		}
		return spec, nil
	}
	from = max(from, config.FirstSeq)
	if feed {
		from = max(from, min(cfg.FeedSince(), r.State().LastSeq)+1)
	}
	s.planView(r, &spec, from)
	if copies {
		spec.FeedStart.Salvage(r)
	}
	spec.Start.Seq = min(spec.Start.Seq, max(from, spec.FeedStart.From))
	if gap := spec.FeedStart.Skipped; gap != (consumer.Gap{}) && config.StrictResume() && !feed {
		refused = api.ErrInvalidPolicy.With(fmt.Sprintf(
			"cannot resume at revision %d: changes before revision %d are no longer available and %s is %s; start a new watch",
			gap.From, gap.Through+1, api.MetadataResume, api.ResumeStrict))
	}
	return spec, refused
}

// readsOnlyFeed reports whether a consumer reads the feed, and is not a watcher that only adds its removals.
func readsOnlyFeed(cfg *api.ConsumerConfig) bool {
	return cfg.FeedMode() != "" && !comparesHistories(cfg)
}

// lacksFeed reports whether one of cleat's own watchers would miss the expiries of a bucket that has just got a TTL. Once it
// is ended, its client resumes with the feed.
func lacksFeed(c *Consumer) bool {
	cfg := c.Config()
	return c.pushWatcher && comparesHistories(&cfg) && cfg.FeedMode() == ""
}

// planResume is consumer.PlanResume for this bucket. An ordinary watcher never learns of an expiry without a marker, so it
// does not receive such keys. Strict resumes, the feed and backups need every revision.
func (s *Set) planResume(r storage.Reader, log *changelog.Log, cfg *api.ConsumerConfig, from uint64) consumer.FeedStart {
	start := consumer.PlanResume(r, log, cfg, from)
	start.OmitExpired = !s.group.Config().StrictResume() && !readsOnlyFeed(cfg) && !cfg.WantsRemovals()
	return start
}

// reportSkip records that a watcher misses changes that are no longer stored. It counts the gap and publishes an
// advisory, before the messages that follow the gap are sent.
func (s *Set) reportSkip(out *broker.Batch, name string, gap consumer.Gap) {
	s.changes.skips.Add(1)
	s.svc.skips.Add(1)
	s.publishAdvisory(out, "SKIPPED", "consumer_skipped", &consumerAdvisory{Consumer: name, FirstSeq: gap.From, LastSeq: gap.Through})
}

// WatchStats describes the change logs of this server.
type WatchStats struct {
	Bytes, BytesMax int64
	Skips           uint64 // since the server started, deleted buckets included
	Buckets         []BucketSkips
}

// BucketSkips counts how often the watchers of one bucket on this server missed changes that were no longer stored.
type BucketSkips struct {
	Account, Bucket string
	Skips           uint64
}

// WatchStats returns this server's watcher statistics. Its Buckets field lists the buckets with a local replica, in no
// particular order.
func (s *Service) WatchStats() WatchStats {
	stats := WatchStats{Skips: s.skips.Load()}
	stats.Bytes, stats.BytesMax = s.budget.Usage()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for g, set := range s.sets { // order: none is promised
		if name, ok := kv.BucketName(g.Name()); ok && g.Machine() != nil && !g.Gone() {
			stats.Buckets = append(stats.Buckets, BucketSkips{g.Account(), name, set.changes.skips.Load()})
		}
	}
	return stats
}
