// Package losses records, in a server's data directory, which replicas may have dropped acknowledged writes. Whatever
// causes or detects a loss adds a mark. The server turns each mark into a new history of the stream, through the Raft
// log, and then removes it.
package losses

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// File is the name of the file that holds the JSON of Marks. It is absent if there are none.
const File = "new-history"

// Mark says why a stream needs a new history.
type Mark struct {
	Cause   string `json:"cause"`
	Inexact bool   `json:"inexact,omitempty"` // see api.History
	IfSole  bool   `json:"if_sole,omitempty"` // nothing is lost if the stream has other replicas
	Jump    uint64 `json:"jump,omitempty"`    // how far a bucket's revision advances; 0 for the default
}

// Marks holds a mark for each affected Raft group.
type Marks map[uint64]Mark

// Add marks a group, without weakening a mark that it has.
func (all Marks) Add(group uint64, m Mark) {
	if old, ok := all[group]; ok {
		m.Inexact, m.IfSole, m.Jump = m.Inexact || old.Inexact, m.IfSole && old.IfSole, max(m.Jump, old.Jump)
	}
	all[group] = m
}

// ErrCorrupt means that the file exists, but does not say which groups are marked.
var ErrCorrupt = errors.New("the file " + File + " is corrupt")

// Load reads the marks of a data directory.
func Load(disk vfs.FS, dir string) (Marks, error) {
	var text []byte
	f, err := disk.Open(disk.PathJoin(dir, File))
	if err == nil {
		defer f.Close()
		text, err = io.ReadAll(f)
	}
	var all Marks
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Marks{}, nil
	case durable.Unreadable(err), err == nil && (json.Unmarshal(text, &all) != nil || all == nil):
		return nil, ErrCorrupt
	case err != nil:
		return nil, fmt.Errorf("read the file %s: %w", File, err)
	}
	return all, nil
}

// Save durably replaces the marks of a data directory.
func (all Marks) Save(disk vfs.FS, dir string) error {
	path := disk.PathJoin(dir, File)
	if len(all) == 0 {
		if err := disk.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return durable.SyncDir(disk, dir)
	}
	text, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return durable.Replace(disk, path, ".new", append(text, '\n'))
}

// Record durably marks groups in the data directory of a stopped server. It must precede the change that drops writes.
func Record(disk vfs.FS, dir string, m Mark, groups ...uint64) error {
	all, err := Load(disk, dir)
	if err != nil {
		return err
	}
	for _, g := range groups {
		all.Add(g, m)
	}
	if err := all.Save(disk, dir); err != nil {
		return fmt.Errorf("record that a new history is due: %w", err)
	}
	return nil
}
