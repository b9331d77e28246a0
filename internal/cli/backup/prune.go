package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// activeFor is how long after its last update a backup is assumed to be still in use by a writer.
const activeFor = 24 * time.Hour

// Prune deletes the backups whose last checkpoint is older than keep, and returns them. It always keeps the newest
// complete backup for each selection of streams, any backup that may still be in progress, and any backup on which a
// kept one depends.
func (s *Store) Prune(ctx context.Context, now time.Time, keep time.Duration, dryRun bool) ([]Summary, error) {
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, err
	}
	if len(c.damaged) > 0 { // A damaged backup's parent is unknown, so any backup might still be needed.
		return nil, errPruneDamaged(c.damaged[slices.Min(slices.Collect(maps.Keys(c.damaged)))])
	}
	kept, newest := map[string]bool{}, map[string]bool{}
	retain := func(h *head) (chain []*head) {
		for h != nil && !slices.Contains(chain, h) {
			if kept[h.ID], chain = true, append(chain, h); h.Parent == nil {
				break
			}
			h = c.find(h.Parent.ID)
		}
		return chain
	}
	var essential []*head
	for _, h := range c.committed() {
		key := strings.Join(h.Selection, " ")
		if !h.Complete.IsZero() && !newest[key] {
			newest[key], essential = true, append(essential, retain(h)...)
		}
		if key += " (follow)"; h.Follow && !newest[key] && now.Sub(h.To) < activeFor {
			newest[key] = true
			retain(h)
		}
	}
	for _, h := range c.heads {
		if h.Manifests > 0 && now.Sub(h.To) <= keep || h.Manifests == 0 && now.Sub(h.Started) < activeFor {
			retain(h)
		}
	}
	doomed := slices.DeleteFunc(slices.Clone(c.heads), func(h *head) bool { return kept[h.ID] })
	pruned := []Summary{}
	if len(doomed) == 0 {
		return pruned, nil
	}
	var r Report // Verify the backups to keep, because one about to be deleted may be the only intact one.
	for _, h := range essential {
		if err := s.verify(ctx, c, h, &r); err != nil {
			return nil, err
		}
		if len(r.Damage) > 0 {
			return nil, errPruneDamaged(r.Damage[0])
		}
	}
	// Delete each backup before the backup that it depends on, so that an interrupted prune leaves none without its
	// parent.
	slices.SortFunc(doomed, func(a, b *head) int { return cmp.Compare(len(retain(b)), len(retain(a))) })
	for _, h := range doomed {
		if !dryRun {
			if err := s.delete(ctx, h.ID); err != nil {
				return pruned, err
			}
		}
		pruned = append(pruned, h.summary())
	}
	return pruned, nil
}

func errPruneDamaged(d *DamageError) error {
	return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("pruned nothing, because a backup is damaged: %w", d),
		Hints: []string{"create a new backup, and then delete the directory of the damaged one"}}
}

// delete removes a backup. It marks the backup as incomplete first and removes its head (commit record) last, so that a
// partly deleted backup looks neither complete nor damaged.
func (s *Store) delete(ctx context.Context, id string) error {
	if err := writeRecord(ctx, s.Target, id+"/"+headName, &head{ID: id}); err != nil {
		return err
	}
	names, err := s.Target.list(ctx, id)
	if err != nil {
		return err
	}
	errs := make([]error, len(names))
	forEach(len(names), requestsMax, func(i int) {
		if names[i] != headName {
			errs[i] = s.Target.remove(ctx, id+"/"+names[i])
		}
	})
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	if err := s.Target.remove(ctx, id+"/"+headName); err != nil {
		return err
	}
	return s.Target.remove(ctx, id)
}
