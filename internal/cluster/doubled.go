package cluster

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

// doubled is a small file without which all else in the directory is worth nothing. So it is there twice, in two
// directories: a bad sector, a lost name and a cut file each reach one of them. Both are sealed, so that a damaged one is
// never taken for a good one.
type doubled struct {
	fs   vfs.FS
	dir  string
	name string
}

// copiesDir has the second ones.
const copiesDir = "copies"

// version is what lies at one of the two places.
type version struct {
	path string
	text []byte // above the checksum; nil if there is none that is whole
	err  error  // why
}

func (v *version) missing() bool { return errors.Is(v.err, fs.ErrNotExist) }

func (v *version) String() string {
	if v.missing() {
		return v.path + " is missing"
	}
	if v.err == nil {
		return v.path + " belongs to another cluster or server"
	}
	return fmt.Sprintf("%s is damaged: %v", v.path, v.err)
}

// places are the directories that have it.
func (d doubled) places() [2]string {
	if planted.IdentityAlone.On() {
		return [2]string{d.dir, d.dir}
	}
	return [2]string{d.dir, filepath.Join(d.dir, copiesDir)}
}

// read gives both. It fails if that says nothing about what is there, as when this user may not read it.
func (d doubled) read() (both [2]version, err error) {
	for i, dir := range d.places() {
		v := &both[i]
		v.path = filepath.Join(dir, d.name)
		if v.text, v.err = readFile(d.fs, v.path); v.err == nil {
			v.text, v.err = unseal(v.text)
		} else if !v.missing() && !durable.Unreadable(v.err) {
			return both, v.err
		}
	}
	return both, nil
}

// write makes both have the text, durably. If it fails each has this text or the one before.
func (d doubled) write(text []byte) error {
	for _, dir := range d.places() {
		if err := d.put(dir, text); err != nil {
			return err
		}
	}
	return nil
}

// remove takes both away. Cut off on the way it leaves one, which is right still.
func (d doubled) remove() error {
	for _, dir := range d.places() {
		if err := removeFile(d.fs, filepath.Join(dir, d.name)); err != nil {
			return err
		}
		if _, err := d.fs.Stat(dir); err == nil {
			if err := durable.SyncDir(d.fs, dir); err != nil {
				return err
			}
		}
	}
	return nil
}

func (d doubled) put(dir string, text []byte) error {
	if err := durable.MakeDir(d.fs, dir); err != nil {
		return err
	}
	return durable.Replace(d.fs, filepath.Join(dir, d.name), ".new", seal(text))
}

// repair replaces what is not as the right text, and says so. A disk that does not take it now does not keep the server
// from its work: the right one is there.
func (d doubled) repair(right []byte, both [2]version, log *slog.Logger) {
	_, err := d.fs.Stat(filepath.Join(d.dir, copiesDir))
	old := errors.Is(err, fs.ErrNotExist) // It was made before there were copies.
	for i, v := range both {
		if v.err == nil && string(v.text) == string(right) {
			continue
		}
		if err := d.put(d.places()[i], right); err != nil {
			log.Warn("Failed to restore file from its copy", "file", v.path, "error", err)
			continue
		}
		switch {
		case old && v.missing():
		case v.err == nil:
			log.Warn("Restored stale file from its copy", "file", v.path, "from", both[1-i].path)
		default:
			log.Warn("Restored file from its copy", "file", v.path, "from", both[1-i].path, "error", v.String())
		}
	}
}

func seal(text []byte) []byte {
	return fmt.Appendf(slices.Clip(text), sealFormat, durable.Sum(text))
}

// unseal returns the text above the checksum.
func unseal(sealed []byte) ([]byte, error) {
	at := len(sealed) - len(fmt.Sprintf(sealFormat, 0))
	if at < 0 {
		return nil, fmt.Errorf("truncated to %d bytes", len(sealed))
	}
	if text := sealed[:at:at]; bytes.Equal(seal(text), sealed) {
		return text, nil
	}
	return nil, errors.New("checksum mismatch")
}
