package backup

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// segment is one full copy of a stream and the increments that follow it without a gap.
type segment struct {
	*base
	checkpoint time.Time // the checkpoint that recorded the base
	changes    []increment
	through    time.Time // the segment has every change up to this time
	last       uint64    // the revision at that time
	deleted    time.Time // the checkpoint that found the stream gone
	edits      []edit
}

// edit is a change of the configuration within a segment.
type edit struct {
	config     *api.StreamConfig
	checkpoint time.Time
}

// configAt returns the stream's configuration as of the last checkpoint at or before t. A zero t selects the latest
// configuration in the segment.
func (s *segment) configAt(t time.Time) *api.StreamConfig {
	for _, e := range slices.Backward(s.edits) {
		if t.IsZero() || !e.checkpoint.After(t) {
			return e.config
		}
	}
	return &s.Config
}

type increment struct {
	*file
	checkpoint time.Time
}

// timeline is the stream history recorded in a backup chain, that is, in a backup and its ancestors.
type timeline struct {
	segments map[string][]*segment
	missed   []string // streams that exist but were never copied
	missing  []string // streams that the last manifest could not back up
	files    []stored // of the whole chain, except for the heads
}

// timeline reads the manifests of a chain.
func (s *Store) timeline(ctx context.Context, c *catalog, h *head) (*timeline, error) {
	var all []*manifest
	idle := h.Idle
	for n, depth := h.Manifests, 0; ; depth++ {
		manifests, errs := s.readManifests(ctx, h.ID, n)
		if err := cmp.Or(errs...); err != nil {
			return nil, err
		}
		all = append(manifests, all...)
		if h.Parent == nil {
			break
		}
		if depth > len(c.heads) {
			return nil, damaged(h.ID+"/"+headName, "invalid: it is its own ancestor")
		}
		p, err := c.parentOf(h)
		if err != nil {
			return nil, err
		}
		n, h = h.Parent.Manifests, p
	}
	t := &timeline{segments: map[string][]*segment{}}
	for _, m := range all {
		if err := t.add(m); err != nil {
			return nil, err
		}
	}
	t.extend(idle)
	return t, nil
}

// current returns a stream's latest segment (a full copy and its increments), or nil if the stream is unknown or
// deleted.
func (t *timeline) current(name string) *segment {
	if all := t.segments[name]; len(all) > 0 && all[len(all)-1].deleted.IsZero() {
		return all[len(all)-1]
	}
	return nil
}

func (t *timeline) add(m *manifest) error {
	t.extend(m.Idle)
	t.files = append(t.files, m.files()...)
	for _, name := range m.Deleted {
		if s := t.current(name); s != nil {
			s.deleted = m.Time
		}
	}
	for _, u := range m.Streams {
		if s := t.current(u.Name); s != nil && !u.Verified.IsZero() {
			s.through = u.Verified
		}
		if u.Base != nil {
			s := &segment{base: u.Base, checkpoint: m.Time, through: u.Base.Time}
			if s.Full != nil {
				s.last = s.Full.Last
			}
			t.segments[u.Name] = append(t.segments[u.Name], s)
		}
		if s := t.current(u.Name); s != nil && u.Config != nil {
			s.edits = append(s.edits, edit{u.Config, m.Time})
		}
		if s := t.current(u.Name); s != nil {
			s.through = later(s.through, u.Until)
		}
		if u.Changes != nil {
			s := t.current(u.Name)
			if s == nil || s.last != u.Changes.After {
				return damaged(manifestName(m.Backup, m.Index), "invalid: %s does not continue stream %s", u.Changes.Name, u.Name)
			}
			s.changes, s.last = append(s.changes, increment{u.Changes, m.Time}), u.Changes.Last
		}
	}
	t.missed = slices.DeleteFunc(slices.Clone(m.Missing), func(name string) bool { return t.segments[name] != nil })
	t.missing = m.Missing
	t.extend(m.Time)
	return nil
}

// extend records that the streams in the last manifest had no further changes up to the given time.
func (t *timeline) extend(to time.Time) {
	for name := range t.segments {
		if s := t.current(name); s != nil && !slices.Contains(t.missing, name) {
			s.through = later(s.through, to)
		}
	}
}
