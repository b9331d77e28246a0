package repair

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Record is the persisted health of a replica. The zero value means no record.
type Record struct {
	State State
	Text  string // the cause, for operators; JSON for Frozen
}

// endings maps each persisted health state to the extension of its record file. The extensions must never change,
// because earlier releases look for them.
var endings = []struct {
	state State
	text  string
}{{LogOnly, ".blind"}, {Suspect, ".suspect"}, {Diverged, ".tie"}, {Frozen, ".frozen"}, {Lost, ".lost"}}

// trustedEnding is the file extension with which an operator marks one of several diverged replicas as the correct one.
// That replica then counts as healthy.
const trustedEnding = ".trusted"

// Records stores the health records of a server's replicas. Each record is one file, whose name contains the replica
// and its state. The state is therefore known even if the content is unreadable, and earlier releases recognize it too.
//
// A replica that has several files counts as Lost. A crash during the transition to Lost leaves several files, and
// earlier releases always left several in that state.
type Records struct {
	fs  vfs.FS
	dir string

	mu      sync.Mutex // held across the I/O that it orders
	all     map[string]Record
	several map[string]bool // Load found more than one file
}

// NewRecords prepares the records in a directory, which need not exist.
func NewRecords(disk vfs.FS, dir string) *Records {
	return &Records{fs: disk, dir: dir, all: make(map[string]Record), several: make(map[string]bool)}
}

// Load reads the records. It changes nothing on disk.
func (rs *Records) Load() error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	files, err := rs.fs.List(rs.dir)
	if errors.Is(err, fs.ErrNotExist) || planted.LossForgotten.On() {
		return nil
	}
	if err != nil {
		return fmt.Errorf("list the health records: %w", err)
	}
	for _, ending := range endings { // Lost is the last, so its text counts.
		for _, file := range files {
			name, ok := strings.CutSuffix(file, ending.text)
			if !ok {
				continue
			}
			r, err := rs.read(name, ending.state)
			if err != nil {
				return fmt.Errorf("read the health record %s: %w", file, err)
			}
			if rs.all[name].State != Sound {
				r.State, rs.several[name] = Lost, true
			}
			rs.all[name] = r
		}
	}
	return nil
}

func (rs *Records) read(name string, s State) (Record, error) {
	var content []byte
	f, err := rs.fs.Open(rs.Path(name, s))
	if err == nil {
		defer f.Close()
		content, err = io.ReadAll(f)
	}
	if durable.Unreadable(err) {
		content, err = fmt.Appendf(nil, "the cause cannot be read: %v", err), nil
	}
	if s == Frozen && !json.Valid(content) {
		s = Lost // Its report is unreadable, but it must still stay out of the group.
	}
	return Record{s, strings.TrimSpace(string(content))}, err
}

// Merge rewrites the record of each replica for which Load found several files, so that only one file remains.
func (rs *Records) Merge() (err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(rs.several)) {
		err = errors.Join(err, rs.write(name, rs.all[name]))
	}
	clear(rs.several)
	return err
}

// Get returns the record of a replica.
func (rs *Records) Get(name string) Record {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.all[name]
}

// Names lists the replicas that are recorded in one of the states, sorted.
func (rs *Records) Names(states ...State) []string {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(rs.all)), func(name string) bool { return !slices.Contains(states, rs.all[name].State) })
}

// Write durably replaces the health record of a replica. If the recorded state is Lost, it stays Lost whatever r says.
func (rs *Records) Write(name string, r Record) error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.all[name].State == Lost {
		r.State = Lost
	}
	return rs.write(name, r)
}

func (rs *Records) write(name string, r Record) error {
	if err := durable.MakeDir(rs.fs, rs.dir); err != nil {
		return err
	}
	// An earlier attempt may have created the directory but failed to fsync its parent.
	if err := durable.SyncDir(rs.fs, rs.fs.PathDir(rs.dir)); err != nil {
		return err
	}
	if err := durable.Replace(rs.fs, rs.Path(name, r.State), ".new", []byte(r.Text+"\n")); err != nil {
		return err
	}
	rs.all[name] = r
	return rs.removeBut(name, r.State)
}

// Remove deletes the record of a replica durably, if there is one.
func (rs *Records) Remove(name string) error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if err := rs.removeBut(name, Sound); err != nil {
		return err
	}
	delete(rs.all, name)
	return nil
}

func (rs *Records) removeBut(name string, keep State) error {
	var files []string
	for _, ending := range endings {
		if ending.state != keep {
			files = append(files, name+ending.text)
		}
	}
	return rs.remove(files...)
}

func (rs *Records) remove(files ...string) error {
	for _, file := range files {
		if err := rs.fs.Remove(rs.fs.PathJoin(rs.dir, file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := durable.SyncDir(rs.fs, rs.dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Trusted reports whether an operator has marked this replica as the correct one among diverged replicas.
func (rs *Records) Trusted(name string) bool {
	_, err := rs.fs.Stat(rs.fs.PathJoin(rs.dir, name+trustedEnding))
	return err == nil
}

// Trust durably replaces the record of a diverged replica with a mark that this replica is the correct one.
func (rs *Records) Trust(name string) error {
	return rs.rename(name, rs.fs.PathJoin(rs.dir, name+trustedEnding), Sound)
}

// Discard durably changes the record of a diverged replica to LogOnly or Lost.
func (rs *Records) Discard(name string, s State) error { return rs.rename(name, rs.Path(name, s), s) }

// rename changes a Diverged record atomically. Write is not atomic, and a crash between its steps would leave the
// replica Lost.
func (rs *Records) rename(name, path string, s State) error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if err := rs.fs.Rename(rs.Path(name, Diverged), path); err != nil {
		return err
	}
	rs.all[name] = Record{s, rs.all[name].Text}
	return durable.SyncDir(rs.fs, rs.dir)
}

// EndTrust durably removes the operator's choice.
func (rs *Records) EndTrust(name string) error { return rs.remove(name + trustedEnding) }

// Path is the file that records a state of a replica.
func (rs *Records) Path(name string, s State) string {
	for _, ending := range endings {
		if ending.state == s {
			return rs.fs.PathJoin(rs.dir, name+ending.text)
		}
	}
	panic(fmt.Sprintf("repair: a %s replica has no record", s))
}
