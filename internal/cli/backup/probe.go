package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cli"
)

// probeName is fixed, so that probes do not accumulate in an S3 bucket that forbids deletes.
const probeName = tempPrefix + "probe"

// Probe checks that a backup can be written to the target, and needs no server.
func (s *Store) Probe(ctx context.Context) error {
	if d, ok := s.Target.(directory); ok {
		return d.probe()
	}
	if _, err := s.Target.list(ctx, ""); err != nil {
		return err
	}
	if err := writeRecord(ctx, s.Target, probeName, "probe"); err != nil {
		return err
	}
	_ = s.Target.remove(ctx, probeName) // Only pruning needs that permission.
	return nil
}

// probe writes a temporary file to the directory, or to its nearest parent that exists. The exit code is cli.ExitAuth
// if this user can reach that directory, but may not write to it.
func (d directory) probe() error {
	_, err := os.Stat(string(d))
	if parent := directory(filepath.Dir(string(d))); errors.Is(err, fs.ErrNotExist) && parent != d {
		return parent.probe()
	}
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(string(d), probeName)
	if errors.Is(err, fs.ErrPermission) {
		return &cli.Error{Code: cli.ExitAuth, Err: fmt.Errorf("cannot write to %s: %w", d, fs.ErrPermission)}
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w", d, errors.Unwrap(err))
	}
	_, err = f.WriteString("probe")
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}
