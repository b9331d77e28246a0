package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// catalog holds the head (commit record) of every backup in a target, which is a directory or an S3 prefix.
type catalog struct {
	heads   []*head // by ID
	damaged map[string]*DamageError
}

func (s *Store) catalog(ctx context.Context) (*catalog, error) {
	entries, err := s.Target.list(ctx, "")
	if err != nil {
		return nil, err
	}
	var ids []string
	for _, e := range entries {
		if e.dir && idPattern.MatchString(e.name) {
			ids = append(ids, e.name)
		}
	}
	slices.Sort(ids)
	heads, errs := make([]*head, len(ids)), make([]error, len(ids))
	forEach(len(ids), requestsMax, func(i int) { heads[i], errs[i] = s.readHead(ctx, ids[i]) })
	c := &catalog{damaged: map[string]*DamageError{}}
	for i, err := range errs {
		switch d := asDamage(err); {
		case d != nil:
			c.damaged[ids[i]] = d
		case errors.As(err, new(*fs.PathError)): // One unreadable directory must not hide the others.
			c.damaged[ids[i]] = &DamageError{File: ids[i] + "/" + headName, Problem: "unreadable: " + err.Error(), denied: errors.Is(err, fs.ErrPermission)}
		case err != nil:
			return nil, err
		case heads[i] != nil:
			c.heads = append(c.heads, heads[i])
		}
	}
	c.adopt()
	return c, nil
}

// readHead reads the head (commit record) of backup id. It returns nil if the backup has not committed any files.
func (s *Store) readHead(ctx context.Context, id string) (*head, error) {
	h, name := new(head), id+"/"+headName
	err := readRecord(ctx, s.Target, name, h)
	if asDamage(err) != nil {
		entries, err := s.Target.list(ctx, id)
		if err != nil || !slices.ContainsFunc(entries, isOurs) {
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

// notFound returns err, which says that the backups lack something, unless that may be in a backup that this user may
// not read.
func (c *catalog) notFound(err error, hints []string) error {
	for _, id := range slices.Sorted(maps.Keys(c.damaged)) {
		d := c.damaged[id]
		if d.denied {
			return d
		}
		hints = append(hints, "it may be in a damaged backup: "+d.Error())
	}
	return &cli.Error{Code: cli.ExitNotFound, Err: err, Hints: hints}
}

func (s *Store) errEmpty() error {
	return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s contains no complete backup", s.Target)}
}

// readManifests reads the first n manifests of a backup. For each one it returns either the manifest or an error.
func (s *Store) readManifests(ctx context.Context, id string, n int) ([]*manifest, []error) {
	manifests, errs := make([]*manifest, n), make([]error, n)
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	forEach(n, requestsMax, func(i int) {
		m, name := new(manifest), manifestName(id, i)
		errs[i] = readRecord(ctx, s.Target, name, m)
		if errs[i] == nil && (m.Backup != id || m.Index != i) {
			errs[i] = damaged(name, "altered: it is a copy of %s", manifestName(m.Backup, m.Index))
		}
		switch {
		case errs[i] == nil:
			manifests[i] = m
		case asDamage(errs[i]) == nil: // The target is failing, so do not retry every other file.
			abort(errs[i])
			errs[i] = context.Cause(ctx)
		}
	})
	return manifests, errs
}

// The states of a backup.
const (
	StatusComplete   = "complete"
	StatusPartial    = "partial"    // the latest checkpoint lacks some streams
	StatusIncomplete = "incomplete" // running or interrupted before its first checkpoint
	StatusDamaged    = "damaged"
	StatusUnreadable = "unreadable" // for this user
)

// Summary describes a backup.
type Summary struct {
	ID         string     `json:"id"`
	Cluster    string     `json:"cluster"` // empty if unknown
	Account    string     `json:"account"`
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

	Earlier []EarlierHistory `json:"earlier_histories,omitempty"` // that end in this backup; only List sets it
}

func (h *head) summary() Summary {
	s := Summary{ID: h.ID, Cluster: h.Owner.Cluster, Account: h.Owner.Account, Status: StatusIncomplete, Kind: "full",
		Bytes: h.Bytes, Encrypted: len(h.Recipients) > 0,
		Streams: append([]string{}, slices.Sorted(maps.Keys(h.Streams))...), Missing: append([]string{}, h.Missing...),
		Increments: max(h.Manifests-1, 0), GapCount: h.GapCount, Gaps: append([]Gap{}, h.Gaps...)}
	switch {
	case h.Parent != nil:
		s.Kind, s.Parent, s.Increments = "continuation", h.Parent.ID, h.Manifests
	case h.Follow:
		s.Kind = "follow"
	}
	if h.Manifests > 0 {
		s.Status, s.From, s.To = StatusComplete, &h.From, &h.To
		if len(h.Missing) > 0 {
			s.Status = StatusPartial
		}
	}
	if h.Problem != "" {
		s.Status, s.Problem = StatusDamaged, h.Problem
	}
	return s
}

// List returns a summary of each backup in the target, oldest first. It reads no data file.
func (s *Store) List(ctx context.Context) ([]Summary, error) {
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, err
	}
	all, earlier := []Summary{}, s.earlierByBackup(ctx, c)
	for _, h := range c.heads {
		sum := h.summary()
		sum.Earlier = earlier[h.ID]
		for depth := 0; h != nil && h.Manifests > 0 && h.Parent != nil && depth < len(c.heads); depth++ {
			if h, err = c.parentOf(h); err != nil {
				sum.Status, sum.Problem = asDamage(err).status(), err.Error()
			}
		}
		all = append(all, sum)
	}
	for id, d := range c.damaged {
		all = append(all, Summary{ID: id, Status: d.status(), Problem: d.Error()})
	}
	slices.SortFunc(all, func(a, b Summary) int { return cmp.Compare(a.ID, b.ID) })
	return all, nil
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Timestamp formats a time with nanosecond precision, in a form that --to-time accepts.
func Timestamp(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }
