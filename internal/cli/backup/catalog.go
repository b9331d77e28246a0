package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// requestsMax bounds the concurrent requests for small files.
const requestsMax = 16

// catalog holds the head (commit record) of every backup in a target, which is a directory or an S3 prefix.
type catalog struct {
	heads   []*head // by ID
	damaged map[string]*DamageError
}

func (s *Store) catalog(ctx context.Context) (*catalog, error) {
	ids, err := s.Target.list(ctx, "")
	if err != nil {
		return nil, err
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return !idPattern.MatchString(id) })
	slices.Sort(ids)
	heads, errs := make([]*head, len(ids)), make([]error, len(ids))
	forEach(len(ids), requestsMax, func(i int) { heads[i], errs[i] = s.readHead(ctx, ids[i]) })
	c := &catalog{damaged: map[string]*DamageError{}}
	for i, err := range errs {
		switch d := asDamage(err); {
		case d != nil:
			c.damaged[ids[i]] = d
		case err != nil:
			return nil, err
		case heads[i] != nil:
			c.heads = append(c.heads, heads[i])
		}
	}
	return c, nil
}

// readHead reads the head (commit record) of backup id. It returns nil if the backup has not committed any files.
func (s *Store) readHead(ctx context.Context, id string) (*head, error) {
	h, name := new(head), id+"/"+headName
	err := readRecord(ctx, s.Target, name, h)
	if asDamage(err) != nil {
		names, err := s.Target.list(ctx, id)
		if err != nil || !slices.ContainsFunc(names, func(n string) bool { return !strings.HasPrefix(n, tempPrefix) }) {
			return nil, err
		}
	}
	if asDamage(err) != nil { // A new backup may have committed its head since the first attempt.
		err = readRecord(ctx, s.Target, name, h)
	}
	if err == nil && h.ID != id {
		err = damaged(name, "altered: it belongs to backup %s", h.ID)
	}
	return h, err
}

func (c *catalog) find(id string) *head {
	i, ok := slices.BinarySearchFunc(c.heads, id, func(h *head, id string) int { return cmp.Compare(h.ID, id) })
	if !ok {
		return nil
	}
	return c.heads[i]
}

// committed returns the backups that have a checkpoint, the most recent checkpoint first.
func (c *catalog) committed() []*head {
	heads := slices.DeleteFunc(slices.Clone(c.heads), func(h *head) bool { return h.Manifests == 0 })
	slices.SortFunc(heads, func(a, b *head) int { return cmp.Or(b.To.Compare(a.To), cmp.Compare(b.ID, a.ID)) })
	return heads
}

// parentOf returns the commit record (head) of the earlier backup that h continues. h must have a parent.
func (c *catalog) parentOf(h *head) (*head, error) {
	p := c.find(h.Parent.ID)
	switch d := c.damaged[h.Parent.ID]; {
	case d != nil:
		return nil, d
	case p == nil || p.Manifests == 0:
		return nil, damaged(h.Parent.ID+"/"+headName, "missing, but backup %s continues it", h.ID)
	}
	return p, nil
}

func (s *Store) errEmpty() error {
	return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s contains no complete backup", s.Target)}
}

// readManifests reads the first n manifests of a backup. For each one it returns either the manifest or an error.
func (s *Store) readManifests(ctx context.Context, id string, n int) ([]*manifest, []error) {
	manifests, errs := make([]*manifest, n), make([]error, n)
	forEach(n, requestsMax, func(i int) {
		m, name := new(manifest), manifestName(id, i)
		if errs[i] = readRecord(ctx, s.Target, name, m); errs[i] == nil && (m.Backup != id || m.Index != i) {
			errs[i] = damaged(name, "altered: it is a copy of %s", manifestName(m.Backup, m.Index))
		}
		if errs[i] == nil {
			manifests[i] = m
		}
	})
	return manifests, errs
}

// segment is one full copy of a stream and the increments that follow it without a gap.
type segment struct {
	*base
	changes []increment
	through time.Time // the segment has every change up to this time
	last    uint64    // the revision at that time
	deleted time.Time // the checkpoint that found the stream gone
	edits   []edit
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
}

// timeline reads the manifests of a chain.
func (s *Store) timeline(ctx context.Context, c *catalog, h *head) (*timeline, error) {
	var all []*manifest
	for n, depth := h.Manifests, 0; ; depth++ {
		manifests, errs := s.readManifests(ctx, h.ID, n)
		if err := cmp.Or(errs...); err != nil {
			return nil, err
		}
		if all = append(manifests, all...); h.Parent == nil {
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
	for _, name := range m.Deleted {
		if s := t.current(name); s != nil {
			s.deleted = m.Time
		}
	}
	for _, u := range m.Streams {
		if u.Base != nil {
			s := &segment{base: u.Base, through: u.Base.Time}
			if s.Full != nil {
				s.last = s.Full.Last
			}
			t.segments[u.Name] = append(t.segments[u.Name], s)
		}
		if s := t.current(u.Name); s != nil && u.Config != nil {
			s.edits = append(s.edits, edit{u.Config, m.Time})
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
	for name := range t.segments {
		if s := t.current(name); s != nil && !slices.Contains(m.Missing, name) {
			s.through = later(s.through, m.Time)
		}
	}
	return nil
}

// The states of a backup.
const (
	StatusComplete   = "complete"
	StatusPartial    = "partial"    // the latest checkpoint lacks some streams
	StatusIncomplete = "incomplete" // running or interrupted before its first checkpoint
	StatusDamaged    = "damaged"
)

// Summary describes a backup.
type Summary struct {
	ID         string     `json:"id"`
	Status     string     `json:"status"`
	Kind       string     `json:"kind"` // "full", "follow" or "continuation"
	Parent     string     `json:"parent"`
	From       *time.Time `json:"from"`
	To         *time.Time `json:"to"`
	Streams    []string   `json:"streams"`
	Missing    []string   `json:"missing"`
	Increments int        `json:"increments"`
	Bytes      int64      `json:"bytes"`
	Encrypted  bool       `json:"encrypted"`
	GapCount   int        `json:"gap_count"`
	Gaps       []Gap      `json:"gaps"`
	Problem    string     `json:"problem"`
}

func (h *head) summary() Summary {
	s := Summary{ID: h.ID, Status: StatusIncomplete, Kind: "full", Bytes: h.Bytes, Encrypted: len(h.Recipients) > 0,
		Streams: append([]string{}, slices.Sorted(maps.Keys(h.Streams))...), Missing: append([]string{}, h.Missing...),
		Increments: max(h.Manifests-1, 0), GapCount: h.GapCount, Gaps: append([]Gap{}, h.Gaps...)}
	switch {
	case h.Parent != nil:
		s.Kind, s.Parent, s.Increments = "continuation", h.Parent.ID, h.Manifests
	case h.Follow:
		s.Kind = "follow"
	}
	if h.Manifests > 0 {
		if s.Status, s.From, s.To = StatusComplete, &h.From, &h.To; len(h.Missing) > 0 {
			s.Status = StatusPartial
		}
	}
	return s
}

// List returns a summary of each backup in the target, oldest first. It reads only each backup's commit record (head).
func (s *Store) List(ctx context.Context) ([]Summary, error) {
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, err
	}
	all := []Summary{}
	for _, h := range c.heads {
		sum := h.summary()
		for depth := 0; h != nil && h.Manifests > 0 && h.Parent != nil && depth < len(c.heads); depth++ {
			if h, err = c.parentOf(h); err != nil {
				sum.Status, sum.Problem = StatusDamaged, err.Error()
			}
		}
		all = append(all, sum)
	}
	for id, d := range c.damaged {
		all = append(all, Summary{ID: id, Status: StatusDamaged, Problem: d.Error()})
	}
	slices.SortFunc(all, func(a, b Summary) int { return cmp.Compare(a.ID, b.ID) })
	return all, nil
}

// forEach calls fn for 0 to n-1 on a bounded number of goroutines and waits for them.
func forEach(n, workers int, fn func(i int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range min(n, workers) {
		group.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				fn(i)
			}
		})
	}
	group.Wait()
}

const retryPause = 500 * time.Millisecond

// pause sleeps and reports whether ctx is still live.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Timestamp formats a time with nanosecond precision, in a form that --to-time accepts.
func Timestamp(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }
