package filelog

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// Store opens engines, each in a directory of its name below one root.
type Store struct {
	fs     vfs.FS
	root   string
	tuning tuning
	report func(string)
	tails  atomic.Int64 // see tailShare
	bursts atomic.Int64 // see burstCache

	mu struct {
		sync.Mutex
		open map[string]bool
	}
}

var _ storage.Store = (*Store)(nil)

// Option changes how a store works.
type Option func(*Store)

// WithPaging lets the engines move the records of retention windows from memory to disk once allowed returns true.
// Releases before 0.4 cannot read that layout.
func WithPaging(allowed func() bool) Option { return func(s *Store) { s.tuning.paging = allowed } }

// WithBeforeDurable sets a function that runs after a checkpoint has chosen its commits, and before they become durable.
func WithBeforeDurable(fn func()) Option { return func(s *Store) { s.tuning.beforeDurable = fn } }

// WithReport sets the callback for damage that does no harm, for the operator. It must not block.
func WithReport(fn func(string)) Option { return func(s *Store) { s.report = fn } }

// OpenStore opens the store below root, which it makes if need be, and finishes drops that a crash
// interrupted.
func OpenStore(fs vfs.FS, root string, options ...Option) (*Store, error) {
	s := &Store{fs: fs, root: root, tuning: defaultTuning, report: func(string) {}}
	s.mu.open = make(map[string]bool)
	if err := durable.MakeDir(fs, root); err != nil {
		return nil, err
	}
	for _, dir := range []string{fs.PathDir(root), root} { // Names that an earlier process left may not be on the disk.
		if err := durable.SyncDir(fs, dir); err != nil {
			return nil, err
		}
	}
	if du, ok := durable.Usage(fs, root); ok {
		s.tuning.fit(int64(du.TotalBytes))
	}
	for _, o := range options {
		o(s)
	}
	names, err := list(s.fs, s.root)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		d := newDir(fs, root, name)
		if strings.HasPrefix(name, trashPrefix) {
			if err := s.emptyTrash(name); err != nil {
				return nil, err
			}
		} else if m, err := d.readManifest(); err == nil && m != nil && m.dropped {
			if err := s.remove(d); err != nil {
				return nil, err
			}
		}
	}
	return s, nil
}

// Open implements storage.Store.
func (s *Store) Open(name string, opts storage.Options) (storage.Engine, error) {
	if err := s.claim(name); err != nil {
		return nil, err
	}
	e := newEngine(newDir(s.fs, s.root, name), opts, s.tuning)
	e.report, e.tailShare.engines, e.burst.all = s.report, &s.tails, &s.bursts
	e.onClose = func() { s.unclaim(name) }
	if err := e.open(); err != nil {
		s.unclaim(name)
		return nil, err
	}
	return e, nil
}

func (s *Store) claim(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.open[name] {
		return fmt.Errorf("storage: engine %s is already in use", s.fs.PathJoin(s.root, name))
	}
	s.mu.open[name] = true
	return nil
}

func (s *Store) unclaim(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.open, name)
}

// trashPrefix starts the name of a directory whose engine was dropped on a full disk. Earlier releases ignore it.
const trashPrefix = "dropped-"

// Drop implements storage.Store. It first marks the engine as dropped: in its manifest, or on a full disk by renaming its
// directory. It then removes the files. After a crash, OpenStore removes the rest.
func (s *Store) Drop(name string) error {
	if err := s.claim(name); err != nil {
		return err
	}
	defer s.unclaim(name)
	d := newDir(s.fs, s.root, name)
	trash := trashPrefix + name
	if err := s.emptyTrash(trash); err != nil { // An earlier attempt may have failed.
		return err
	}
	if _, err := s.fs.Stat(d.root); isNotExist(err) {
		return nil
	}
	err := d.writeManifest(&manifest{dropped: true})
	if err == nil {
		return s.remove(d)
	}
	if !vfs.IsNoSpaceError(err) {
		return err
	}
	if err := s.fs.Rename(d.root, s.fs.PathJoin(s.root, trash)); err != nil {
		return fmt.Errorf("storage: rename %s: %w", d.root, err)
	}
	return s.emptyTrash(trash)
}

// emptyTrash removes a renamed directory, if it exists.
func (s *Store) emptyTrash(name string) error {
	path := s.fs.PathJoin(s.root, name)
	if _, err := s.fs.Stat(path); isNotExist(err) {
		return nil
	}
	if err := durable.SyncDir(s.fs, s.root); err != nil { // Otherwise a crash could restore the name without the files.
		return err
	}
	if err := s.fs.RemoveAll(path); err != nil {
		return fmt.Errorf("storage: remove %s: %w", path, err)
	}
	return durable.SyncDir(s.fs, s.root)
}

// remove removes the files of a dropped engine, the manifest last.
func (s *Store) remove(d *dir) error {
	names, err := d.list()
	if err != nil {
		return err
	}
	for _, name := range names {
		if name != manifestName {
			if err := d.remove(name); err != nil {
				return err
			}
		}
	}
	if err := d.sync(); err != nil {
		return err
	}
	if err := d.remove(manifestName); err != nil {
		return err
	}
	if err := s.fs.Remove(d.root); err != nil {
		return fmt.Errorf("storage: remove %s: %w", d.root, err)
	}
	return durable.SyncDir(s.fs, s.root)
}

// Names implements storage.Store: the directories that hold something.
func (s *Store) Names() ([]string, error) {
	all, err := list(s.fs, s.root)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, name := range all {
		if strings.HasPrefix(name, trashPrefix) {
			continue
		}
		d := newDir(s.fs, s.root, name)
		files, err := d.list()
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(files, func(f string) bool { return !temporary(f) }) {
			names = append(names, name)
		}
	}
	return names, nil
}

// Close implements storage.Store.
func (s *Store) Close() error { return nil }

// temporary reports whether a file is one that no manifest speaks of.
func temporary(name string) bool { return strings.HasSuffix(name, ".tmp") }
