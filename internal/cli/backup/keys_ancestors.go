package backup

import (
	"context"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// A bucket that was restored on another cluster has its earlier past in the backups of the old one. A query reads those
// too, but only the segments that the bucket's history names as its ancestors.

// lineEnds returns the last state of each segment of the queried bucket and its ancestors, in the order in which the
// segments began.
func (s *Store) lineEnds(ctx context.Context, c *catalog, q *KeysQuery, live Owner) ([]*point, error) {
	o := q.options(live)
	own, err := s.preferOwner(c, o, live)
	if err != nil {
		return nil, err
	}
	ends, err := s.segmentEnds(ctx, own, o, q)
	if err != nil && !isUnrelated(err) {
		return nil, err
	}
	for _, earlier := range q.earlierOwners(c, own) {
		found, err := s.segmentEnds(ctx, earlier, o, q)
		if err != nil && !isUnrelated(err) {
			q.Notify("warning: ignoring the backups of " + earlier.heads[0].Owner.String() + ": " + err.Error())
		}
		ends = append(ends, slices.DeleteFunc(found, func(p *point) bool { return !q.descendsFrom(p.segment) })...)
	}
	if len(ends) == 0 {
		return nil, err
	}
	slices.SortStableFunc(ends, func(a, b *point) int { return a.segment.Time.Compare(b.segment.Time) })
	return ends, nil
}

// isUnrelated reports whether segmentEnds has found no segment of the bucket, or only those of a namesake.
func isUnrelated(err error) bool {
	code := cli.ExitCode(err)
	return code == cli.ExitNotFound || code == cli.ExitConflict
}

// earlierOwners returns the catalog of each other owner that may have an ancestor of the bucket. There are none if the
// query has named its source.
func (q *KeysQuery) earlierOwners(c, own *catalog) (found []*catalog) {
	if q.From != "" || q.Backup != "" || q.Live.History.Parent == "" {
		return nil
	}
	seen := map[Owner]bool{}
	for _, h := range own.heads {
		seen[h.Owner] = true
	}
	for _, h := range c.committed() {
		if _, has := h.Streams[q.stream()]; has && !seen[h.Owner] {
			seen[h.Owner] = true
			found = append(found, c.of(h.Owner))
		}
	}
	return found
}

// descendsFrom reports whether a segment is of the live bucket's history, or of one of its ancestors.
func (q *KeysQuery) descendsFrom(seg *segment) bool {
	saved := seg.history()
	return saved != nil && slices.ContainsFunc(q.Live.History.Line(), func(h api.History) bool { return h.ID == saved.ID })
}

// precedesEpoch reports whether a point of an ancestor is in the live bucket's past. The old cluster may have continued
// after the restore.
func (q *KeysQuery) precedesEpoch(p *point) bool {
	if q.Revision != nil {
		return *q.Revision <= q.sharedUpTo(p.segment)
	}
	return q.Time.Before(q.Live.History.Time)
}
