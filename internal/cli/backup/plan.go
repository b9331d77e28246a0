package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// errNeverCopied is the problem of a stream that existed, but whose first copy did not finish.
var errNeverCopied = errors.New("no other usable backup contains it")

// planner finds the restore point of each requested stream.
type planner struct {
	*RestoreOptions
	points   map[string]*point
	decided  map[string]bool  // streams that have a restore point, or did not exist at the time
	problems map[string]error // why a stream has no point so far
	closed   bool             // a backup of the whole account has named all streams
	exact    bool             // the time is in a follower's gap, so an older full backup is no substitute

	nextBackup time.Time // the start of the first backup after the time
}

// plan chooses a restore point for each selected stream. It searches the backups from newest to oldest, and uses an
// older backup only for streams that the newer ones cannot restore. A restore of everything goes ahead without the
// streams that were never copied, because no other choice would bring them back; plan lists those in o.uncopied.
func (s *Store) plan(ctx context.Context, c *catalog, o *RestoreOptions) ([]*point, error) {
	heads, err := s.candidates(c, o)
	if err != nil {
		return nil, err
	}
	p := &planner{RestoreOptions: o, points: map[string]*point{}, decided: map[string]bool{}, problems: map[string]error{}}
	for _, h := range c.committed() {
		if h.From.After(o.To) && (p.nextBackup.IsZero() || h.From.Before(p.nextBackup)) {
			p.nextBackup = h.From
		}
	}
	for _, name := range o.Streams {
		p.closed, p.problems[name] = true, nil
	}
	for _, h := range heads {
		if p.closed && !slices.ContainsFunc(slices.Collect(maps.Keys(p.problems)), func(name string) bool {
			_, known := h.Streams[name]
			return known
		}) {
			continue
		}
		line, err := s.timeline(ctx, c, h)
		if err != nil {
			return nil, err
		}
		if err := p.consult(h, line); err != nil {
			return nil, err
		}
	}
	if o.To.IsZero() {
		p.preferLatest(ctx, s, c, heads)
	}
	for _, name := range slices.Sorted(maps.Keys(p.problems)) {
		if len(o.Streams) == 0 && len(p.points) > 0 && errors.Is(p.problems[name], errNeverCopied) {
			o.uncopied = append(o.uncopied, name)
			delete(p.problems, name)
		}
	}
	if len(p.problems) > 0 {
		name := slices.Min(slices.Collect(maps.Keys(p.problems)))
		if p.problems[name] == nil {
			known := map[string]uint64{}
			for _, h := range heads {
				maps.Copy(known, h.Streams)
			}
			return nil, c.notFound(fmt.Errorf("no backup%s contains %s", p.when(), kv.Label(name)), otherKinds(name, known))
		}
		return nil, p.problems[name]
	}
	if len(p.points) == 0 {
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("the backup%s contains no streams", p.when()),
			Hints: []string{"choose an earlier moment with --to-time"}}
	}
	return slices.SortedFunc(maps.Values(p.points), func(a, b *point) int { return strings.Compare(a.name, b.name) }), nil
}

// preferLatest moves restore points to an overlapping backup that has later revisions, and reports the deleted streams with
// their final times. A continuous backup keeps writing to its previous backup during the next full copy. If a stream is
// deleted or loses its leader before the new backup catches up, only the previous one has its last changes.
func (p *planner) preferLatest(ctx context.Context, s *Store, c *catalog, heads []*head) {
	deleted := map[string]bool{}
	for name, at := range p.points {
		deleted[name] = !at.segment.deleted.IsZero()
	}
	for _, h := range heads {
		ahead := slices.DeleteFunc(slices.Collect(maps.Values(p.points)), func(at *point) bool {
			return !h.Follow || h.ID == at.backup || h.Streams[at.name] <= at.segment.last || !h.To.After(at.asOf) ||
				!slices.Equal(h.Recipients, c.find(at.backup).Recipients)
		})
		if len(ahead) == 0 {
			continue
		}
		line, err := s.timeline(ctx, c, h)
		if err == nil {
			err = s.checkPresent(ctx, line.files)
		}
		if err != nil {
			p.lack("backup %s may have later revisions, but cannot be used: %v", h.ID, err)
			continue
		}
		for _, at := range ahead {
			for _, other := range line.segments[at.name] {
				if other.last > at.segment.last && other.through.After(at.asOf) && other.sameHistory(at.segment.base) {
					at.backup, at.segment, at.asOf = h.ID, other, other.through
				}
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(deleted)) {
		if deleted[name] {
			p.Notify(fmt.Sprintf("%s was deleted, so it is restored as of %s", kv.Label(name), Timestamp(p.points[name].asOf)))
		}
	}
}

// otherKinds returns hints for the known buckets, object stores and streams that have the name of a missing one.
func otherKinds(missing string, known map[string]uint64) (hints []string) {
	name := missing
	if bucket, ok := kv.BucketName(missing); ok {
		name = bucket
	}
	for _, kind := range []struct{ stream, hint string }{
		{kv.StreamName(name), "for the bucket of that name: --bucket " + name},
		{objectStream + name, "for the object store of that name: --stream " + objectStream + name},
		{name, "for the stream of that name: --stream " + name},
	} {
		if _, ok := known[kind.stream]; ok && kind.stream != missing {
			hints = append(hints, kind.hint)
		}
	}
	return hints
}

func (p *planner) when() string {
	if p.To.IsZero() {
		return ""
	}
	return " as of " + Timestamp(p.To)
}

// candidates returns the backups that a restore may use, the preferred one first.
func (s *Store) candidates(c *catalog, o *RestoreOptions) ([]*head, error) {
	heads := c.committed()
	if o.Backup != "" {
		if d := c.damaged[o.Backup]; d != nil {
			return nil, d
		}
		if heads = slices.DeleteFunc(heads, func(h *head) bool { return h.ID != o.Backup }); len(heads) == 0 {
			return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s contains no complete backup %q", s.Target, o.Backup)}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.damaged)) {
		// Fail if the damaged backup may be the newest one, because a restore must not silently use an older one
		// instead.
		if len(heads) == 0 || o.Backup == "" && id > heads[0].ID {
			return nil, c.damaged[id]
		}
		o.Notify(fmt.Sprintf("warning: ignoring a backup that is %s: %v", c.damaged[id].status(), c.damaged[id]))
	}
	if len(heads) == 0 {
		return nil, s.errEmpty()
	}
	if o.To.IsZero() {
		return heads, nil
	}
	if o.To.After(later(heads[0].To, time.Now())) {
		return nil, errNotCovered(fmt.Sprintf("%s is in the future", Timestamp(o.To)), heads[0].To, time.Time{})
	}
	if o.Backup != "" && len(o.Streams) > 0 && heads[0].Follow { // They may have been copied before the backup's other streams.
		return heads, nil
	}
	oldest := slices.MinFunc(heads, func(a, b *head) int { return a.From.Compare(b.From) }).From
	if heads = slices.DeleteFunc(heads, func(h *head) bool { return h.From.After(o.To) }); len(heads) == 0 {
		return nil, errNotCovered(fmt.Sprintf("%s is before the oldest backup", Timestamp(o.To)), time.Time{}, oldest)
	}
	return heads, nil
}

func errNotCovered(text string, before, after time.Time) error {
	e := &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("cannot restore: %s", text)}
	if !before.IsZero() {
		e.Hints = append(e.Hints, "the nearest earlier moment: --to-time "+Timestamp(before))
	}
	if !after.IsZero() {
		e.Hints = append(e.Hints, "the nearest later moment: --to-time "+Timestamp(after))
	}
	return e
}

func (p *planner) wants(name string) bool {
	_, pending := p.problems[name]
	return !p.decided[name] && (pending || !p.closed)
}

// consult searches one backup and its ancestors for the restore points that the plan still lacks.
func (p *planner) consult(h *head, line *timeline) error {
	for _, name := range line.missed {
		if p.wants(name) && p.problems[name] == nil {
			p.problems[name] = &cli.Error{Code: cli.ExitNotFound,
				Err: fmt.Errorf("cannot restore %s%s: partial backup %s lacks it, and %w", kv.Label(name), p.when(), h.ID, errNeverCopied)}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(line.segments)) {
		if !p.wants(name) {
			continue
		}
		switch at, absent, err := p.locate(h, name, line.segments[name]); {
		case at != nil:
			p.points[name], p.decided[name] = at, true
			delete(p.problems, name)
		case absent && len(p.Streams) > 0:
			return err
		case absent:
			p.decided[name] = true
			delete(p.problems, name)
		case p.problems[name] == nil:
			p.problems[name] = err
		}
	}
	p.closed = p.closed || len(h.Selection) == 0
	return nil
}

// locate finds a stream's restore point for the requested time in one backup and its ancestors. If there is none, err
// says why, and absent reports whether the stream did not exist at that time.
func (p *planner) locate(h *head, name string, segments []*segment) (at *point, absent bool, err error) {
	i := len(segments) - 1
	for !p.To.IsZero() && i >= 0 && segments[i].Time.After(p.To) {
		i--
	}
	var next time.Time
	if i+1 < len(segments) {
		next = segments[i+1].Time
	}
	uncovered := fmt.Sprintf("%s is in a gap of the backup of %s", Timestamp(p.To), kv.Label(name))
	if i < 0 {
		if segments[0].Created.After(p.To) {
			return nil, true, errNotCovered(fmt.Sprintf("%s did not exist at %s", kv.Label(name), Timestamp(p.To)), time.Time{}, next)
		}
		if h.Follow && segments[0].Created.After(h.From) { // It was new, and possibly still being restored.
			return nil, true, errNotCovered(fmt.Sprintf("%s was not backed up yet at %s", kv.Label(name), Timestamp(p.To)), time.Time{}, next)
		}
		return nil, false, errNotCovered(uncovered, time.Time{}, next)
	}
	s := segments[i]
	at = &point{name: name, backup: h.ID, segment: s, asOf: s.through, listed: h.copyTime()}
	switch {
	case !s.deleted.IsZero() && p.To.IsZero() && len(p.Streams) > 0:
		// A stream that is requested by name is restored as it was before its deletion.
	case !s.deleted.IsZero() && (p.To.IsZero() || !p.To.Before(s.deleted)):
		if !next.IsZero() && !segments[i+1].Created.After(p.To) {
			return nil, false, errNotCovered(uncovered, s.through, next)
		}
		return nil, true, errNotCovered(kv.Label(name)+" had been deleted", s.through, next)
	case !p.To.IsZero() && !p.To.After(s.through):
		at.cutoff, at.asOf = p.To, p.To
	case p.exact && !h.Follow:
		return nil, false, errNotCovered(uncovered, s.through, next)
	case p.To.IsZero(), !h.Follow, !hasIncrements(&s.Config) && !p.To.After(h.To):
		// There are only full copies, so use the newest one before the requested time.
	default:
		p.exact = true
		if p.To.After(h.To) {
			if next = p.nextBackup; next.IsZero() {
				uncovered = fmt.Sprintf("%s is after the end of the backup of %s; if a follower is running, try again when it has saved the latest changes",
					Timestamp(p.To), kv.Label(name))
			}
		}
		return nil, false, errNotCovered(uncovered, s.through, next)
	}
	return at, false, nil
}

// noteDamaged makes a restore fail in the end if a backup that it has ignored may have had a later state of a stream, or
// other streams. An ID begins with the backup's start time.
func (o *RestoreOptions) noteDamaged(c *catalog, points []*point) {
	for _, id := range slices.Sorted(maps.Keys(c.damaged)) {
		tooLate := !o.To.IsZero() && id > newID(o.To.Add(time.Millisecond))
		if o.Backup != "" || tooLate {
			continue
		}
		later := slices.ContainsFunc(points, func(p *point) bool { return p.backup < id })
		allNamed := len(o.Streams) > 0 || slices.ContainsFunc(points, func(p *point) bool { return len(c.find(p.backup).Selection) == 0 })
		if later || !allNamed {
			o.lack("backup %s may have data that the restore lacks, but it is %s", id, c.damaged[id].status())
		}
	}
}

// noteLeftOut warns about streams that are in some backup, but that a restore of the whole account does not include.
func (o *RestoreOptions) noteLeftOut(c *catalog, points []*point) {
	left := map[string]uint64{}
	for _, h := range c.committed() {
		if len(o.Streams) == 0 && o.mayUse(h) {
			maps.Copy(left, h.Streams)
		}
	}
	for _, p := range points {
		delete(left, p.name)
	}
	for _, name := range o.uncopied { // They have an error of their own.
		delete(left, name)
	}
	if len(left) > 0 {
		o.Notify(fmt.Sprintf("warning: leaving out %s, which had been deleted or were not backed up yet at that time; "+
			"to get them, add --stream NAME or another --to-time",
			strings.Join(slices.Sorted(maps.Keys(left)), ", ")))
	}
}

// uncopiedError ends a restore of everything that had to leave out streams. It returns nil if there are none.
func (o *RestoreOptions) uncopiedError() error {
	if len(o.uncopied) == 0 {
		return nil
	}
	var labels []string
	for _, name := range o.uncopied {
		labels = append(labels, kv.Label(name))
	}
	return &cli.Error{Code: cli.ExitNotFound,
		Err:   fmt.Errorf("cannot restore %s, whose first copy never finished", strings.Join(labels, ", ")),
		Hints: []string{"the rest of the restore is complete, so repeating it changes nothing"}}
}
