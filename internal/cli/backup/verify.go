package backup

import (
	"context"
	"maps"
	"path"
	"slices"
)

// Report is the result of a verification.
type Report struct {
	Backups     int            `json:"backups"`
	Files       int            `json:"files"`
	Bytes       int64          `json:"bytes"`
	Undecrypted int            `json:"undecrypted"` // encrypted files of which only the checksum was verified
	Incomplete  []string       `json:"incomplete"`  // backups without a checkpoint
	Partial     []string       `json:"partial"`     // backups whose latest checkpoint lacks streams
	Gaps        int            `json:"gaps"`
	Damage      []*DamageError `json:"damage"`
}

// note records damage and returns any other error.
func (r *Report) note(err error) error {
	d := asDamage(err)
	if d == nil {
		return err
	}
	if !slices.ContainsFunc(r.Damage, func(known *DamageError) bool { return known.File == d.File }) {
		r.Damage = append(r.Damage, d)
	}
	return nil
}

// Verify reads and checks every committed file. Corrupt or missing files are listed in the report. An error means that
// the verification could not finish.
func (s *Store) Verify(ctx context.Context) (*Report, error) {
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, err
	}
	r := &Report{Incomplete: []string{}, Partial: []string{}, Damage: []*DamageError{}}
	if len(c.heads)+len(c.damaged) == 0 {
		if err := s.verifySingles(ctx, r); err != nil {
			return nil, err
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.damaged)) {
		if d := c.damaged[id]; d.denied {
			return nil, errDenied("cannot verify the target", d)
		}
		r.Damage = append(r.Damage, c.damaged[id])
	}
	for _, h := range c.heads {
		if h.Manifests == 0 {
			r.Incomplete = append(r.Incomplete, h.ID)
			continue
		}
		r.Backups, r.Gaps = r.Backups+1, r.Gaps+h.GapCount
		if len(h.Missing) > 0 {
			r.Partial = append(r.Partial, h.ID)
		}
		if err := s.verify(ctx, c, h, r); err != nil {
			return nil, err
		}
	}
	if r.Backups == 0 && len(r.Damage) == 0 {
		return nil, s.errEmpty()
	}
	return r, nil
}

// verify checks the files of one backup and its link to its parent.
func (s *Store) verify(ctx context.Context, c *catalog, h *head, r *Report) error {
	manifests, errs := s.readManifests(ctx, h.ID, h.Manifests)
	if h.Parent != nil {
		_, err := c.parentOf(h)
		errs = append(errs, err)
	}
	type dataFile struct {
		*file
		stream string
	}
	var files []dataFile
	for _, m := range manifests {
		if m == nil {
			continue
		}
		for _, u := range m.Streams {
			for _, f := range u.files() {
				files = append(files, dataFile{f, u.Name})
			}
		}
	}
	r.Files += 1 + len(manifests) + len(files)
	results := make([]error, len(files))
	sealed := func(f *file) bool { return f.Encrypted && len(s.identities) == 0 }
	for _, f := range files {
		r.Bytes += f.Size
		if sealed(f.file) {
			r.Undecrypted++
		}
	}
	err := forEachUntil(ctx, len(files), requestsMax/2, func(ctx context.Context, i int) error {
		f := files[i]
		results[i] = retryRead(ctx, func() error {
			if sealed(f.file) {
				return s.readFile(ctx, f.file, f.stream, nil)
			}
			return s.readFile(ctx, f.file, f.stream, new(visitor))
		})
		if asDamage(results[i]) != nil {
			return nil
		}
		return results[i]
	})
	if err != nil {
		return err
	}
	for _, err := range append(errs, results...) {
		if err := r.note(err); err != nil {
			return err
		}
	}
	return nil
}

// checkPresent returns a DamageError if one of the files, or the head beside it, is missing or has the wrong size. It
// only lists directories, so a follower can afford to run it often.
func (s *Store) checkPresent(ctx context.Context, files []stored) error {
	sizes := map[string]int64{}
	for _, f := range files {
		dir := path.Dir(f.name)
		if _, listed := sizes[dir+"/"+headName]; !listed {
			entries, err := s.Target.list(ctx, dir)
			if err != nil {
				return err
			}
			for _, e := range entries {
				sizes[dir+"/"+e.name] = e.size
			}
		}
		for _, name := range []string{dir + "/" + headName, f.name} {
			if _, ok := sizes[name]; !ok {
				return damaged(name, "missing")
			}
		}
		if size := sizes[f.name]; size == 0 || f.size > 0 && size > 0 && size != f.size {
			return damaged(f.name, "truncated or altered: it has %d bytes", size)
		}
	}
	return nil
}
