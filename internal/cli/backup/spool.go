package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/cleatkv/cleat/internal/cli"
)

// tempFile is a file in $TMPDIR that does not outlive the process.
type tempFile struct{ *os.File }

func newTempFile() (tempFile, error) {
	f, err := os.CreateTemp("", "cleat-backup-")
	if err == nil {
		_ = os.Remove(f.Name()) // This fails on Windows, where discard removes the file.
	}
	return tempFile{f}, err
}

func (f tempFile) discard() {
	_ = f.Close()
	_ = os.Remove(f.Name())
}

// spool is a remote target with local copies of some data files, still encrypted, in one temporary file.
type spool struct {
	Target
	file     tempFile
	sections map[string]*section
}

type section struct{ offset, size int64 }

func (s *spool) open(ctx context.Context, name string) (io.ReadCloser, error) {
	if at := s.sections[name]; at != nil {
		return io.NopCloser(io.NewSectionReader(s.file, at.offset, at.size)), nil
	}
	return s.Target.open(ctx, name)
}

// download copies files from a remote target in parallel, and returns a store that reads the copies. A chain has
// thousands of small files, which must be read in order and twice. The caller must call release.
func (s *Store) download(ctx context.Context, files []*file) (local *Store, release func(), err error) {
	if _, ok := s.Target.(directory); ok {
		return s, func() {}, nil
	}
	sp, total := &spool{Target: s.Target, sections: map[string]*section{}}, int64(0)
	for _, f := range files {
		sp.sections[f.Name] = &section{offset: total}
		total += f.Size + 1 // The extra byte makes a file that is too long fail its checksum.
	}
	if sp.file, err = newTempFile(); err == nil {
		err = forEachUntil(ctx, len(files), requestsMax, func(ctx context.Context, i int) error {
			return retryRead(ctx, func() error { return sp.fetch(ctx, files[i]) })
		})
		if err != nil {
			sp.file.discard()
		}
	}
	if errors.As(err, new(*fs.PathError)) {
		err = &cli.Error{Code: cli.ExitGeneral, Err: err,
			Hints: []string{fmt.Sprintf("set TMPDIR to a directory with %s free, or select fewer streams", cli.Bytes(uint64(total)))}}
	}
	if err != nil {
		return nil, nil, err
	}
	local = new(*s)
	local.Target = sp
	return local, sp.file.discard, nil
}

func (s *spool) fetch(ctx context.Context, f *file) error {
	r, err := openFile(ctx, s.Target, f.Name)
	if err != nil {
		return err
	}
	defer r.Close()
	at := s.sections[f.Name]
	if at.size, err = io.Copy(io.NewOffsetWriter(s.file, at.offset), io.LimitReader(r, f.Size+1)); err != nil {
		return fmt.Errorf("download %s: %w", f.Name, err)
	}
	return nil
}
