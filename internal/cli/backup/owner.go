package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Owner is the cluster and account that a backup was taken from. Chains, restores and prunes never cross owners. The
// zero Owner stands for backups that did not record one.
type Owner struct {
	Cluster string `json:"cluster"`
	Account string `json:"account"`
}

// String returns the form that RestoreOptions.From accepts.
func (o Owner) String() string {
	if o == (Owner{}) {
		return "unknown"
	}
	return o.Cluster + "/" + o.Account
}

func (o Owner) matches(text string) bool {
	return text == o.String() || text == o.Cluster || text == o.Account
}

// errOwnerChanged ends a chain of backups, because it must not mix the data of two owners.
var errOwnerChanged = errors.New("the server now belongs to another cluster or account, or has lost its data")

// adopt sets the owner of each backup that has none to the owner of the first later backup that has adopted it; see
// head.Adopts.
func (c *catalog) adopt() {
	for i, h := range c.heads {
		if h.Owner != (Owner{}) {
			continue
		}
		if j := slices.IndexFunc(c.heads[i:], func(next *head) bool { return next.Adopts >= h.ID }); j >= 0 {
			h.Owner = c.heads[i+j].Owner
		}
	}
}

// of returns the part of the catalog that belongs to one owner. It includes all damaged backups, whose owner is
// unknown.
func (c *catalog) of(owner Owner) *catalog {
	return &catalog{heads: slices.DeleteFunc(slices.Clone(c.heads), func(h *head) bool { return h.Owner != owner }), damaged: c.damaged}
}

// identify records the owner of the new backup in w's head. Releases up to 0.3 neither report nor record an owner. A
// backup that they wrote is adopted by the surveyed account if the two have a stream in common.
func (w *writer) identify(ctx context.Context, c *catalog, v *survey) error {
	h, heads := w.head, c.committed()
	h.Owner, w.alone = v.owner, len(heads) == 0
	if v.owner != (Owner{}) {
		heads = c.of(Owner{}).committed()
	}
	if len(heads) > 0 && heads[0].Owner != v.owner {
		line, err := w.store.timeline(ctx, c, heads[0])
		if err == nil && v.named { // The stream in common need not be a selected one.
			v, err = w.source.survey(ctx, h.Selection)
		}
		switch {
		case asDamage(err) != nil:
		case err != nil:
			return err
		case !line.shares(v):
		case v.owner == Owner{}:
			h.Owner = heads[0].Owner
		default:
			h.Adopts = heads[0].ID
		}
	}
	for _, other := range c.of(h.Owner).heads { // Copy Adopts forward, so that it survives a prune.
		h.Adopts = max(h.Adopts, other.Adopts)
	}
	for _, other := range c.heads {
		if other.Owner == (Owner{}) && other.ID <= h.Adopts {
			other.Owner = h.Owner
		}
	}
	return nil
}

// shares reports whether the timeline has one of the surveyed streams, with the same name and creation time.
func (t *timeline) shares(v *survey) bool {
	for name, segments := range t.segments {
		if created, ok := v.created[name]; ok && created.Equal(segments[len(segments)-1].Created) {
			return true
		}
	}
	return false
}

// owns reports whether v describes the account that w backs up. If the server reports no owner, it checks that at least
// one of the backed-up streams still exists.
func (w *writer) owns(v *survey) bool {
	if v.owner != (Owner{}) {
		return v.owner == w.head.Owner
	}
	for name, t := range w.tracks {
		if info, ok := v.streams[name]; ok && (info == nil || info.Created.Equal(t.base.Created)) {
			return true
		}
	}
	return len(w.tracks) == 0 || len(v.streams) == 0
}

// confirmOwner checks that the cluster was not replaced while streams were being copied.
func (w *writer) confirmOwner(ctx context.Context) error {
	return natskv.Retry{Attempts: copyAttempts, While: natskv.Recoverable}.Do(ctx, func() error {
		p, err := w.source.origin(ctx)
		if err == nil && p.owner() != (Owner{}) && w.head.Owner != (Owner{}) && p.owner() != w.head.Owner {
			return errOwnerChanged
		}
		return err
	})
}

// chooseOwner returns the catalog of the owner to restore from. If several accounts of one cluster qualify, it chooses
// the connection's account. If several clusters qualify, it returns an error.
func (s *Store) chooseOwner(c *catalog, o *RestoreOptions) (*catalog, error) {
	var all, able []Owner
	for _, h := range c.committed() {
		if len(h.Streams) == 0 {
			continue
		}
		if !slices.Contains(all, h.Owner) {
			all = append(all, h.Owner)
		}
		if o.mayUse(h) && !slices.Contains(able, h.Owner) {
			able = append(able, h.Owner)
		}
	}
	if o.From != "" {
		if able = slices.DeleteFunc(slices.Clone(all), func(owner Owner) bool { return !owner.matches(o.From) }); len(able) == 0 {
			return nil, c.notFound(fmt.Errorf("%s contains no backup of %q", s.Target, o.From), c.describe(all))
		}
	}
	if i := slices.IndexFunc(able, func(owner Owner) bool { return owner.Account == o.account }); i >= 0 &&
		!slices.ContainsFunc(able, func(other Owner) bool { return other.Cluster != able[i].Cluster }) {
		able = able[i : i+1]
	}
	switch {
	case len(all) == 0:
		return c, nil
	case len(all) == 1:
		return c.of(all[0]), nil
	case len(able) == 1:
		others := slices.DeleteFunc(all, func(owner Owner) bool { return owner == able[0] })
		o.Notify(fmt.Sprintf("restoring from the backups of %s, and leaving out those of %s", able[0], strings.Trim(fmt.Sprint(others), "[]")))
		return c.of(able[0]), nil
	}
	return nil, &cli.Error{Code: cli.ExitUsage, Hints: c.describe(all),
		Err: fmt.Errorf("restored nothing, because %s has backups of several clusters or accounts; choose one", s.Target)}
}

// mayUse reports whether a backup matches the restore's streams, backup ID and time.
func (o *RestoreOptions) mayUse(h *head) bool {
	named := len(o.Streams) == 0 || slices.ContainsFunc(o.Streams, func(name string) bool {
		_, ok := h.Streams[name]
		return ok
	})
	return named && (o.Backup == "" || o.Backup == h.ID) && (o.To.IsZero() || !h.From.After(o.To))
}

// describe returns a line for each owner, with the times and streams by which an operator can recognize it.
func (c *catalog) describe(owners []Owner) (lines []string) {
	for _, owner := range owners {
		heads := c.of(owner).committed()
		newest, from := heads[0], heads[0].From
		for _, h := range heads {
			if h.From.Before(from) {
				from = h.From
			}
		}
		names := newest.summary().Streams
		if len(names) > 5 {
			names = append(names[:5], "...")
		}
		lines = append(lines, fmt.Sprintf("--from %s   (%s to %s, %s: %s)", cli.Words(owner.String()), from.UTC().Format(time.RFC3339),
			newest.To.UTC().Format(time.RFC3339), cli.Plural(len(newest.Streams), "stream"), strings.Join(names, " ")))
	}
	return lines
}
