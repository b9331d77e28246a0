package host

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// keepMagic begins a file that Keep wrote. After it come the CRC-32C of the content, and the content.
const keepMagic = "cleatkeep1\n"

// keepInPlaceBytes is the largest file that Keep overwrites in place. It is less than a page, so a killed process cannot
// leave the write half done.
const keepInPlaceBytes = 2 << 10

// Keep saves data that is useful after a restart, but not required, in a file of the data directory. It does not fsync,
// so a power failure may lose the data or leave an earlier version.
func (h *Host) Keep(name string, content []byte) error {
	fsys, path := h.Options.FS, filepath.Join(h.Options.Dir, name)
	b := append(binary.LittleEndian.AppendUint32([]byte(keepMagic), durable.Sum(content)), content...)
	// Replacing a file makes ext4 write it out and free the old blocks at once, which delays the log's fsyncs.
	if info, err := fsys.Stat(path); err == nil && info.Size() <= int64(len(b)) && len(b) <= keepInPlaceBytes {
		if f, err := fsys.OpenReadWrite(path, vfs.WriteCategoryUnspecified); err == nil {
			_, err = f.WriteAt(b, 0)
			return errors.Join(err, f.Close())
		}
	}
	f, err := fsys.Create(path+".new", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return fsys.Rename(path+".new", path)
}

// Kept returns the data that Keep saved, or nil if the file is missing or damaged.
func (h *Host) Kept(name string) ([]byte, error) {
	b, err := ReadFile(h.Options.FS, filepath.Join(h.Options.Dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	rest, ok := bytes.CutPrefix(b, []byte(keepMagic))
	if !ok || len(rest) < 4 || binary.LittleEndian.Uint32(rest) != durable.Sum(rest[4:]) {
		return nil, nil
	}
	return rest[4:], nil
}
