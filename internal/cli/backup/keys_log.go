package backup

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Changes is like kvclient.Client.Changes, but lists the revisions that the backups have of q.Live.
// The query must select no moment.
func (s *Store) Changes(ctx context.Context, session *cli.Session, q KeysQuery, o kvclient.ChangeOptions, fn func(*kvclient.Entry) error) error {
	ends, err := s.allSegments(ctx, q, liveOwner(ctx, session))
	if err != nil {
		return explainDamage(err)
	}
	from, since := o.Start(q.Live)
	l := &changeList{query: &q, gaps: kvclient.Gaps{Report: o.OnGap, History: q.Live.History}, since: since, emit: fn, values: !o.NoValues,
		next: max(from, q.Live.Info.Config.FirstSeq, 1)}
	for _, p := range ends {
		if err := s.listSegment(ctx, l, p); err != nil {
			return explainDamage(err)
		}
	}
	l.missUpTo(q.Live.Info.State.LastSeq)
	l.gaps.End()
	return nil
}

// allSegments returns the ends of the bucket's segments. It first waits for a continuous backup to save the last revision.
func (s *Store) allSegments(ctx context.Context, q KeysQuery, live Owner) ([]*point, error) {
	q.Revision = &q.Live.Info.State.LastSeq
	c, err := s.awaitCheckpoint(ctx, &q, live)
	if err != nil {
		return nil, err
	}
	if len(c.heads)+len(c.damaged) == 0 {
		p, err := s.singleOf(ctx, q.options(live))
		if err != nil {
			return nil, err
		}
		return []*point{p}, q.checkEpoch(p)
	}
	return s.lineEnds(ctx, c, &q, live)
}

// changeList merges overlapping data files into one list of changes.
type changeList struct {
	query *KeysQuery
	since time.Time
	gaps  kvclient.Gaps
	emit  func(*kvclient.Entry) error
	next  uint64 // the revisions before it were listed, reported as missing, or not asked for

	values bool
}

func (l *changeList) missUpTo(revision uint64) {
	if l.next <= revision {
		l.gaps.Add(api.RevisionRange{From: l.next, To: revision})
		l.next = revision + 1
	}
}

// skipUpTo leaves out revisions that precede the list.
func (l *changeList) skipUpTo(revision uint64) {
	l.gaps.Skip(revision)
	l.next = max(l.next, revision+1)
}

// listSegment reads only the files that have new revisions, so it skips a full copy that increments have led up to.
func (s *Store) listSegment(ctx context.Context, l *changeList, p *point) error {
	seg, upTo := p.segment, l.query.sharedUpTo(p.segment)
	if seg.Full != nil && seg.Time.Before(l.since) {
		l.skipUpTo(min(seg.Full.Last, upTo))
	}
	for _, c := range seg.changes {
		if c.checkpoint.Before(l.since) {
			l.skipUpTo(min(c.Last, upTo))
		}
	}
	files := slices.DeleteFunc(p.files(), func(f *file) bool { return min(f.Last, upTo) < l.next })
	local, release, err := s.download(ctx, files)
	if err != nil {
		return err
	}
	defer release()
	for _, f := range files {
		last := min(f.Last, upTo)
		if last < l.next {
			continue
		}
		if err := local.readFile(ctx, f, p.name, &visitor{message: l.visit(f, last)}); err != nil {
			return err
		}
		l.missUpTo(last)
	}
	return nil
}

// visit returns the visitor that lists a file's revisions up to last.
func (l *changeList) visit(f *file, last uint64) func(*storage.Message) error {
	bucket := l.query.Live.Name
	prefix := kv.Subject(bucket, "")
	return func(m *storage.Message) error {
		if m.Seq < l.next || m.Seq > last {
			return nil
		}
		l.missUpTo(m.Seq - 1)
		l.next = m.Seq + 1
		created := time.Unix(0, m.Time).UTC()
		if created.Before(l.since) {
			l.gaps.Skip(m.Seq)
			return nil
		}
		key, isKey := strings.CutPrefix(m.Subject, prefix)
		if !isKey || !subject.Match(l.query.Filter, key) {
			return nil
		}
		l.gaps.Reach(m.Seq)
		blank := slices.ContainsFunc(f.Erased, func(e erased) bool { return e.Seqs.First() == m.Seq })
		var value []byte
		if l.values && !blank {
			value = slices.Clone(m.Data)
		}
		return l.emit(kvclient.SavedEntry(bucket, key, m.Seq, created, m.Header, value, blank))
	}
}
