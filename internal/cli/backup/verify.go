package backup

import (
	"context"
	"maps"
	"slices"
	"sync"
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
	for _, id := range slices.Sorted(maps.Keys(c.damaged)) {
		r.Damage = append(r.Damage, c.damaged[id])
	}
	for _, h := range c.heads {
		if h.Manifests == 0 {
			r.Incomplete = append(r.Incomplete, h.ID)
			continue
		}
		if r.Backups, r.Gaps = r.Backups+1, r.Gaps+h.GapCount; len(h.Missing) > 0 {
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
			if u.Base != nil && u.Base.Full != nil {
				files = append(files, dataFile{u.Base.Full, u.Name})
			}
			if u.Changes != nil {
				files = append(files, dataFile{u.Changes, u.Name})
			}
		}
	}
	r.Files += 1 + len(manifests) + len(files)
	results := make([]error, len(files))
	var mu sync.Mutex
	forEach(len(files), streamsMax, func(i int) {
		f, v := files[i], new(visitor)
		mu.Lock()
		if r.Bytes += f.Size; f.Encrypted && len(s.identities) == 0 {
			r.Undecrypted, v = r.Undecrypted+1, nil
		}
		mu.Unlock()
		results[i] = s.readFile(ctx, f.file, f.stream, v)
	})
	for _, err := range append(errs, results...) {
		if err := r.note(err); err != nil {
			return err
		}
	}
	return nil
}
