package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// segmentEnds returns the last state of each segment of the queried bucket, in the backups of one owner.
func (s *Store) segmentEnds(ctx context.Context, c *catalog, o *RestoreOptions, q *KeysQuery) (ends []*point, err error) {
	heads, err := s.candidates(c, o)
	if err != nil {
		return nil, err
	}
	var unrelated *point
	name, read := q.stream(), map[string]int{} // the number of manifests, by backup
	for _, h := range heads {
		if _, known := h.Streams[name]; !known || read[h.ID] >= h.Manifests {
			continue
		}
		line, err := s.timeline(ctx, c, h)
		if err != nil {
			return nil, err
		}
		for _, link := range c.chain(h) {
			if link.Parent != nil {
				read[link.Parent.ID] = max(read[link.Parent.ID], link.Parent.Manifests)
			}
		}
		for _, seg := range line.segments[name] {
			if end := (&point{name: name, backup: h.ID, segment: seg, asOf: seg.through, listed: h.copyTime()}); q.checkEpoch(end) == nil {
				ends = append(ends, end)
			} else if unrelated == nil {
				unrelated = end
			}
		}
	}
	switch {
	case len(ends) == 0 && unrelated != nil:
		return nil, q.checkEpoch(unrelated)
	case len(ends) == 0:
		return nil, c.notFound(fmt.Errorf("no backup contains %s", kv.Label(name)), nil)
	}
	return ends, nil
}

// findBefore returns the point just before the queried revision, or before its whole transaction.
func (s *Store) findBefore(ctx context.Context, ends []*point, q *KeysQuery) (*point, error) {
	revision := *q.Revision
	if last := q.Live.Info.State.LastSeq; revision > last && q.From == "" && q.Backup == "" {
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("revision %d does not exist yet: %s is at revision %d", revision, q.Live.Name, last)}
	}
	// A revision that a recovery has lost may have been issued again. The user means the one in the bucket's log.
	ends = slices.DeleteFunc(ends, func(p *point) bool { return q.sharedUpTo(p.segment) < min(revision, p.segment.last) })
	for _, p := range slices.Backward(ends) {
		i := slices.IndexFunc(p.segment.changes, func(c increment) bool { return c.After < revision && revision <= c.Last })
		if i >= 0 {
			return p, s.moveBefore(ctx, q, p, p.segment.changes[i].file)
		}
	}
	return q.lastStateBefore(ends)
}

// sharedUpTo returns the last revision that a segment has in common with the live bucket, unless the query has named its
// source.
func (q *KeysQuery) sharedUpTo(seg *segment) uint64 {
	if saved := seg.history(); saved != nil && q.From == "" && q.Backup == "" {
		shared, _ := q.Live.History.Shared(saved)
		return min(shared, seg.last)
	}
	return seg.last
}

// moveBefore moves a point back to just before the queried revision, which f has. A file never ends inside a transaction.
func (s *Store) moveBefore(ctx context.Context, q *KeysQuery, p *point, f *file) error {
	revision, near, expiry := *q.Revision, map[uint64]api.Write{}, false
	err := s.readFile(ctx, f, p.name, &visitor{message: func(m *storage.Message) error {
		if max(m.Seq, revision)-min(m.Seq, revision) <= api.TransactionWritesMax {
			near[m.Seq] = api.Write{Batch: api.BatchRangeOf(m.Seq, m.Header), Time: m.Time}
		}
		expiry = expiry || m.Seq == revision && header.IsExpiryMarker(m.Header)
		return nil
	}})
	if err != nil {
		return err
	}
	p.before = api.FindTransaction(revision, func(seq uint64) api.Write { return near[seq] }).First(revision)
	if expiry || near[p.before].Time == 0 { // The value ended before its marker was written.
		return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("the backup does not have the time at which revision %d took effect", revision),
			Hints: []string{"return to the revision before it: " + q.Rollback(fmt.Sprint(p.before-1))}}
	}
	p.cutoff = time.Unix(0, near[p.before].Time).UTC()
	p.asOf = p.cutoff
	return nil
}

// lastStateBefore serves a revision that no increment has. It returns the last state that the revision directly follows.
// Any other state is only suggested, because a rollback to it would undo more than was asked.
func (q *KeysQuery) lastStateBefore(ends []*point) (*point, error) {
	revision := *q.Revision
	var nearest *point
	for _, p := range ends {
		if p.segment.last < revision && (nearest == nil || p.segment.last >= nearest.segment.last) {
			nearest = p
		}
	}
	if nearest != nil && nearest.segment.last == revision-1 {
		return nearest, nil
	}
	e := &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("no backup has %s just before revision %d", kv.Label(q.stream()), revision),
		Hints: []string{"the oldest backup is later than that; cleat backup list shows the times that the backups cover"}}
	if nearest != nil {
		var also []string
		for _, r := range q.Live.History.Issued(api.RevisionRange{From: nearest.segment.last + 1, To: revision - 1}) {
			also = append(also, kvclient.Revisions(r))
		}
		// Even without a revision in between, the restore may have used another state, such as one before a purge.
		difference := "precedes a restore or recovery"
		if len(also) > 0 {
			difference = "also undoes " + strings.Join(also, " and ")
		}
		e.Hints[0] = fmt.Sprintf("the nearest earlier state %s: %s", difference, q.Rollback(Timestamp(nearest.moment())))
	}
	return nil, e
}
