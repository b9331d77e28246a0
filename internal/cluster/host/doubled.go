package host

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Doubled is a small, essential file that is stored twice, in two directories, so that a bad sector, a lost directory
// entry or a truncated file affects only one copy. Each copy ends in a checksum, so corruption is always detected.
type Doubled struct {
	FS   vfs.FS
	Dir  string
	Name string
}

// CopiesDir is the directory of the second copies.
const CopiesDir = "copies"

// Version is the result of reading one of the two copies.
type Version struct {
	Path string
	Text []byte // the contents without the checksum; nil if the copy is missing or corrupt
	Err  error  // why Text is nil
}

// Missing reports whether the copy does not exist.
func (v *Version) Missing() bool { return errors.Is(v.Err, fs.ErrNotExist) }

func (v *Version) String() string {
	if v.Missing() {
		return v.Path + " is missing"
	}
	if v.Err == nil {
		return v.Path + " belongs to another cluster or server"
	}
	return fmt.Sprintf("%s is damaged: %v", v.Path, v.Err)
}

// places are the directories that have it.
func (d Doubled) places() [2]string {
	if planted.IdentityAlone.On() {
		return [2]string{d.Dir, d.Dir}
	}
	return [2]string{d.Dir, filepath.Join(d.Dir, CopiesDir)}
}

// Read reads both copies. It returns an error only if a failure says nothing about the file's state, such as a missing
// permission.
func (d Doubled) Read() (both [2]Version, err error) {
	for i, dir := range d.places() {
		v := &both[i]
		v.Path = filepath.Join(dir, d.Name)
		v.Text, v.Err = ReadFile(d.FS, v.Path)
		if v.Err == nil {
			v.Text, v.Err = Unseal(v.Text)
		} else if !v.Missing() && !durable.Unreadable(v.Err) {
			return both, v.Err
		}
	}
	return both, nil
}

// Write durably replaces both copies. After a failure, each copy has either the old or the new text.
func (d Doubled) Write(text []byte) error {
	for _, dir := range d.places() {
		if err := d.Put(dir, text); err != nil {
			return err
		}
	}
	return nil
}

// Remove deletes both copies. If it is interrupted, the remaining copy is still valid.
func (d Doubled) Remove() error {
	for _, dir := range d.places() {
		if err := RemoveFile(d.FS, filepath.Join(dir, d.Name)); err != nil {
			return err
		}
		if _, err := d.FS.Stat(dir); err == nil {
			if err := durable.SyncDir(d.FS, dir); err != nil {
				return err
			}
		}
	}
	return nil
}

// Put durably writes the copy in one directory.
func (d Doubled) Put(dir string, text []byte) error {
	if err := durable.MakeDir(d.FS, dir); err != nil {
		return err
	}
	return durable.Replace(d.FS, filepath.Join(dir, d.Name), ".new", seal(text))
}

// Repair rewrites each copy that differs from right, and logs that. A failure is only logged, because the other copy is
// intact.
func (d Doubled) Repair(right []byte, both [2]Version, log *slog.Logger) {
	_, err := d.FS.Stat(filepath.Join(d.Dir, CopiesDir))
	old := errors.Is(err, fs.ErrNotExist) // It was made before there were copies.
	for i, v := range both {
		if v.Err == nil && string(v.Text) == string(right) {
			continue
		}
		if err := d.Put(d.places()[i], right); err != nil {
			log.Warn("Failed to restore file from its copy", "file", v.Path, "error", err)
			continue
		}
		switch {
		case old && v.Missing():
		case v.Err == nil:
			log.Warn("Restored stale file from its copy", "file", v.Path, "from", both[1-i].Path)
		default:
			log.Warn("Restored file from its copy", "file", v.Path, "from", both[1-i].Path, "error", v.String())
		}
	}
}

func seal(text []byte) []byte {
	return fmt.Appendf(slices.Clip(text), sealFormat, durable.Sum(text))
}

// Unseal verifies a file's checksum, and returns the contents without it.
func Unseal(sealed []byte) ([]byte, error) {
	at := len(sealed) - len(fmt.Sprintf(sealFormat, 0))
	if at < 0 {
		return nil, fmt.Errorf("truncated to %d bytes", len(sealed))
	}
	if text := sealed[:at:at]; bytes.Equal(seal(text), sealed) {
		return text, nil
	}
	return nil, errors.New("checksum mismatch")
}
