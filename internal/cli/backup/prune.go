package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// activeFor is how long after its last update a backup is assumed to be still in use by a writer.
const activeFor = 24 * time.Hour

// pruner works out which backups to keep.
type pruner struct {
	*catalog
	kept map[string]bool
}

// Prune deletes the backups whose last checkpoint is older than keep, and returns them. For each owner and selection of
// streams, it always keeps the newest backup and the newest intact complete one. It also keeps any backup that may still
// be in progress, and any on which a kept one depends.
//
// Damage or a failed deletion does not stop it. It prunes the rest and then returns an error.
func (s *Store) Prune(ctx context.Context, now time.Time, keep time.Duration, dryRun bool) ([]Summary, error) {
	return s.prune(ctx, now, keep, dryRun, nil)
}

// prune is Prune for a continuous backup that is writing own, if that is not nil. It then considers only the continuous
// backups of the same owner and selection, because the others in the target have their own retention.
func (s *Store) prune(ctx context.Context, now time.Time, keep time.Duration, dryRun bool, own *head) ([]Summary, error) {
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, err
	}
	if len(c.heads)+len(c.damaged) == 0 && !s.isDirectory() { // The name may be wrong. On S3, an empty prefix does not exist.
		return nil, s.errEmpty()
	}
	p := &pruner{c, map[string]bool{}}
	for _, h := range c.heads {
		if own != nil && (h.ID == own.ID || !own.supersedes(h)) ||
			h.Manifests > 0 && now.Sub(h.To) <= keep || h.Manifests == 0 && now.Sub(h.Started) < activeFor {
			p.keep(h)
		}
	}
	var report Report
	for _, id := range slices.Sorted(maps.Keys(c.damaged)) {
		report.Damage = append(report.Damage, c.damaged[id])
		p.keepFirst(c.committed(), func(h *head) bool { return h.Follow && h.ID < id }) // It may be the parent of the damaged backup.
	}
	for _, heads := range c.series() {
		p.keep(heads[0])
		p.keepFirst(heads, func(h *head) bool { return h.Follow && now.Sub(h.To) < activeFor })
		p.keepFirst(heads, isComplete)
		if own == nil { // A follower does not prune during its handover.
			p.keepHandovers(heads, now)
		}
		for _, name := range heads[0].Missing {
			p.keepFirst(heads, func(h *head) bool {
				_, ok := h.Streams[name]
				return ok
			})
		}
		if err := p.keepIntact(ctx, s, heads, &report); err != nil {
			return nil, err
		}
	}
	// Delete each backup before the backup that it depends on, so that an interrupted prune leaves none without its
	// parent.
	doomed := slices.Clone(c.heads)
	slices.SortStableFunc(doomed, func(a, b *head) int { return cmp.Compare(len(c.chain(b)), len(c.chain(a))) })
	pruned, errs := []Summary{}, []error{}
	for _, h := range doomed {
		if p.kept[h.ID] || ctx.Err() != nil {
			continue
		}
		if !dryRun {
			if err := s.delete(ctx, h); err != nil {
				errs = append(errs, fmt.Errorf("delete backup %s: %w", h.ID, err))
				p.keep(h)
				continue
			}
		}
		pruned = append(pruned, h.summary())
	}
	if len(report.Damage) > 0 && report.Damage[0].denied {
		errs = append(errs, errDenied("kept more backups", report.Damage[0]))
	} else if len(report.Damage) > 0 {
		errs = append(errs, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("kept more backups, because one is damaged: %w", report.Damage[0]),
			Hints: []string{"create a new backup, and then delete the directory of the damaged one"}})
	}
	return pruned, errors.Join(append(errs, ctx.Err())...)
}

// KeepsDeleted reports whether the target is an S3 bucket with versioning, in which a prune frees no space.
func (s *Store) KeepsDeleted(ctx context.Context) bool {
	t, ok := s.Target.(*s3Target)
	return ok && t.versioned(ctx)
}

// isDirectory reports whether the target is a directory that exists.
func (s *Store) isDirectory() bool {
	d, ok := s.Target.(directory)
	if !ok {
		return false
	}
	_, err := os.Stat(string(d))
	return err == nil
}

// supersedes reports whether other is a continuous backup of the same streams as h.
func (h *head) supersedes(other *head) bool {
	return other.Follow && other.Owner == h.Owner && slices.Equal(other.Selection, h.Selection)
}

// identity returns a head without checkpoints, which says only whose backup h is.
func (h *head) identity() *head {
	return &head{ID: h.ID, Follow: h.Follow, Owner: h.Owner, Selection: h.Selection}
}

func isComplete(h *head) bool { return !h.Complete.IsZero() && h.Problem == "" }

// series groups the committed backups by owner and stream selection, newest first. Within a group, a newer backup
// supersedes the older ones.
func (c *catalog) series() (all [][]*head) {
	for _, h := range c.committed() {
		i := slices.IndexFunc(all, func(s []*head) bool { return s[0].Owner == h.Owner && slices.Equal(s[0].Selection, h.Selection) })
		if i < 0 {
			all, i = append(all, nil), len(all)
		}
		all[i] = append(all[i], h)
	}
	return all
}

// chain returns a backup and those of its ancestors that are readable.
func (c *catalog) chain(h *head) (chain []*head) {
	for h != nil && !slices.Contains(chain, h) {
		chain = append(chain, h)
		if h.Parent == nil {
			break
		}
		h = c.find(h.Parent.ID)
	}
	return chain
}

func (p *pruner) keep(h *head) {
	for _, link := range p.chain(h) {
		p.kept[link.ID] = true
	}
}

func (p *pruner) keepFirst(heads []*head, wanted func(*head) bool) {
	if i := slices.IndexFunc(heads, wanted); i >= 0 {
		p.keep(heads[i])
	}
}

// keepHandovers keeps a periodic full copy that has no later checkpoint yet, and the backup that it will replace. The
// follower still writes to both, and would recreate the head of a deleted one without its files.
func (p *pruner) keepHandovers(heads []*head, now time.Time) {
	for _, next := range heads {
		if !next.Follow || next.To.After(next.From) || now.Sub(next.To) >= activeFor {
			continue
		}
		i := slices.IndexFunc(heads, func(h *head) bool { return h.Follow && h.Writer == next.Writer && h.Started.Before(next.Started) })
		if i >= 0 {
			p.keep(next)
			p.keep(heads[i])
		}
	}
}

// keepIntact verifies the complete backups of a series, newest first, and keeps them up to the first intact one.
// Otherwise a backup about to be deleted might be the only one that restores.
func (p *pruner) keepIntact(ctx context.Context, s *Store, heads []*head, all *Report) error {
	for _, h := range heads {
		if !slices.ContainsFunc(heads, func(h *head) bool { return !p.kept[h.ID] }) {
			return nil
		}
		if !isComplete(h) {
			continue
		}
		p.keep(h)
		var r Report
		for _, link := range p.chain(h) {
			if err := s.verify(ctx, p.catalog, link, &r); err != nil {
				return err
			}
		}
		all.Damage = append(all.Damage, r.Damage...)
		if len(r.Damage) == 0 {
			return nil
		}
	}
	return nil
}

// delete removes a backup's own files, and leaves any others in its directory. It marks the backup as incomplete first
// and removes its head last, so that a partly deleted backup looks neither complete nor damaged.
func (s *Store) delete(ctx context.Context, h *head) error {
	id := h.ID
	// Ignore an error, because this write fails on a full disk, where the deletion is needed most. The next prune
	// finishes an interrupted deletion either way.
	_ = writeRecord(ctx, s.Target, id+"/"+headName, h.identity())
	entries, err := s.Target.list(ctx, id)
	if err != nil {
		return err
	}
	ours := slices.DeleteFunc(slices.Clone(entries), func(e dirEntry) bool { return !isOurs(e) && !strings.HasPrefix(e.name, tempPrefix) })
	err = forEachUntil(ctx, len(ours), requestsMax, func(ctx context.Context, i int) error {
		if ours[i].name == headName {
			return nil
		}
		return s.Target.remove(ctx, id+"/"+ours[i].name)
	})
	if err != nil {
		return err
	}
	if err := s.Target.remove(ctx, id+"/"+headName); err != nil || len(ours) < len(entries) {
		return err
	}
	return s.Target.remove(ctx, id)
}
