package backup

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// A single-stream backup is what `cleat kv backup` and `nats stream backup` write: a directory with backup.json and an
// archive. `nats account backup` writes one such directory for each stream.

var archiveNames = []string{"stream.tar.s2", "stream.arc.s2"}

// findSingles returns the archives of the single-stream backups in dir, or else in its subdirectories if depth is 1.
func (s *Store) findSingles(ctx context.Context, dir string, depth int) (archives []string, err error) {
	entries, err := s.Target.list(ctx, dir)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(entries, func(e dirEntry) bool { return slices.Contains(archiveNames, e.name) }); i >= 0 {
		return []string{path.Join(dir, entries[i].name)}, nil
	}
	if depth == 0 && slices.ContainsFunc(entries, func(e dirEntry) bool { return e.name == headName }) {
		return []string{path.Join(dir, archiveNames[0])}, nil // Reading it reports that it is missing.
	}
	for _, e := range entries {
		if !e.dir || depth == 0 || e.name == "lost+found" {
			continue
		}
		found, err := s.findSingles(ctx, e.name, depth-1)
		if err != nil {
			return nil, err
		}
		archives = append(archives, found...)
	}
	return archives, nil
}

// HasSingles reports whether the target holds single-stream backups, which List does not show.
func (s *Store) HasSingles(ctx context.Context) bool {
	archives, _ := s.findSingles(ctx, "", 1)
	return len(archives) > 0
}

// planSingles returns a restore point for each selected stream among single-stream backups.
func (s *Store) planSingles(ctx context.Context, archives []string, o *RestoreOptions) (points []*point, err error) {
	if !o.To.IsZero() || o.Backup != "" || o.From != "" {
		return nil, cli.Usagef("%s was written by cleat kv backup or the nats tool, so --to-time, --backup and --from do not apply", s.Target)
	}
	seen, known := map[string]string{}, map[string]uint64{}
	for _, archive := range archives {
		var meta struct {
			Config api.StreamConfig `json:"config"`
			State  api.StreamState  `json:"state"`
		}
		name := path.Join(path.Dir(archive), headName)
		b, err := readSmall(ctx, s.Target, name)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(b, &meta); err != nil || meta.Config.Name == "" {
			return nil, damaged(name, "invalid: it has no stream configuration")
		}
		stream := meta.Config.Name
		known[stream] = meta.State.LastSeq
		switch {
		case len(o.Streams) > 0 && !slices.Contains(o.Streams, stream):
			continue
		case seen[stream] != "":
			return nil, cli.Usagef("%s and %s are both backups of %s: give the directory of one of them", path.Dir(seen[stream]), path.Dir(archive), kv.Label(stream))
		}
		seen[stream] = archive
		seg := &segment{base: &base{Config: storedConfig(meta.Config)}, last: meta.State.LastSeq}
		err = retryRead(ctx, func() error {
			return s.describeArchive(ctx, archive, seg.base, &meta.State)
		})
		if err != nil {
			return nil, err
		}
		points = append(points, &point{name: stream, backup: path.Dir(archive), segment: seg, asOf: meta.State.LastTime})
	}
	for _, name := range o.Streams {
		if seen[name] == "" {
			return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("no backup contains %s", kv.Label(name)),
				Hints: otherKinds(name, known)}
		}
	}
	return points, nil
}

// verifySingles adds the single-stream backups in the target to a report.
func (s *Store) verifySingles(ctx context.Context, r *Report) error {
	archives, err := s.findSingles(ctx, "", 1)
	if err != nil {
		return err
	}
	for _, archive := range archives {
		points, err := s.planSingles(ctx, []string{archive}, new(RestoreOptions))
		if err := r.note(err); err != nil {
			return err
		}
		for _, p := range points {
			r.Backups, r.Files, r.Bytes = r.Backups+1, r.Files+2, r.Bytes+p.segment.Full.Size
		}
	}
	return nil
}

// describeArchive reads an archive and adds to b what a manifest would say about it.
func (s *Store) describeArchive(ctx context.Context, name string, b *base, state *api.StreamState) error {
	r, err := openFile(ctx, s.Target, name)
	if err != nil {
		return err
	}
	defer r.Close()
	d, removed := newDigest(), map[uint64]bool{}
	f := &file{Name: name, Last: state.LastSeq, omitted: func(seq uint64) bool { return seq < state.FirstSeq || removed[seq] }}
	v := &visitor{removed: func(seq uint64) { removed[seq] = true }, message: func(m *storage.Message) error {
		f.Last = max(f.Last, m.Seq)
		return nil
	}}
	source := &stickyReader{ctx: ctx, from: io.TeeReader(r, d)}
	invalid := s.decode(bufio.NewReader(source), f, b.Config.Name, v)
	switch _, err := io.Copy(io.Discard, source); {
	case err != nil:
		return fmt.Errorf("read %s: %w", name, err)
	case invalid != nil:
		return damaged(name, "invalid: %v", invalid)
	}
	f.Size, f.SHA256, f.Messages = d.size, d.sum(), v.messages
	b.Full, b.History, f.Sources, f.policy = f, v.lineage.History, v.lineage.Sources, policyOf(&v.lineage)
	return nil
}
