package export

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// merger changes a directory in place, and leaves the files of others alone. All its changes go through an os.Root, so
// none follows a link out of the directory. A change takes these steps, each of them durable:
//
//  1. Stage the new files in the state directory, and copy the host's content there. A full disk stops the change here.
//  2. Store the layout as pending. After a crash from here on, the next export completes the change.
//  3. Add the new names to those that exports may delete.
//  4. Rename the files into place, and delete those that have left.
//  5. Store the ledger. Drop the deleted names, and the pending layout.
type merger struct {
	directory
	root  *os.Root
	inner state

	previousKey string // see claim
}

// stagedPrefix starts the name of a staged file.
const stagedPrefix = "staged-"

// mergeTree is Replace with InPlace.
func (f File) mergeTree(tree archive.Tree) (changed bool, err error) {
	if _, ok := tree[innerState]; ok {
		return false, fmt.Errorf("%w: put the directory again with --exclude %s", errReserved, innerState)
	}
	return f.merge(layoutOf(tree))
}

func (f File) merge(l layout) (changed bool, err error) {
	err = f.withMerger(func(m merger) (err error) {
		completed := m.complete()
		if m.previousKey != "" {
			if err := m.takeOver(l); err != nil {
				changed = completed
				return err
			}
		}
		changed, err = m.apply(l)
		changed = changed || completed
		return err
	})
	return changed, err
}

// Complete finishes a change in place that a crash has interrupted. Replace does that too, but it may never be called.
func (f File) Complete() {
	if _, err := os.Lstat(filepath.Join(f.Path, innerState, pendingFile)); err == nil && f.InPlace {
		f.warn(f.withMerger(func(m merger) error {
			m.complete()
			return nil
		}))
	}
}

// OtherFiles counts the files and links that exports have not written. It returns nil without InPlace, or after an error.
func (f File) OtherFiles() *int {
	if !f.InPlace {
		return nil
	}
	count := 0
	err := f.withSurvey(func(s survey, written []string) error {
		for name, info := range s.found { // order: a count
			if !info.IsDir() && !(has(written, name) && info.Mode().IsRegular()) {
				count++
			}
		}
		return nil
	})
	if err != nil {
		return nil
	}
	return &count
}

// withSurvey calls fn with the listing of a directory, and the names that exports may delete.
func (f File) withSurvey(fn func(s survey, written []string) error) error {
	d, err := f.directory()
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(d.live)
	if err != nil {
		return err
	}
	defer root.Close()
	s, err := newSurvey(root)
	if err != nil {
		return err
	}
	written, err := d.written()
	if err != nil {
		return err
	}
	return fn(s, written)
}

// withMerger creates the directory and its state if necessary, and excludes other exports while fn runs.
func (f File) withMerger(fn func(merger) error) error {
	d, err := f.directory()
	if err != nil {
		return err
	}
	if err := os.Mkdir(d.live, 0o700); err == nil {
		syncDirectory(filepath.Dir(d.live))
		f.warn(fmt.Errorf("only this user can read the new directory %s; to let a service read it, change the group and "+
			"mode of the directory and its files", f.Path))
	} else if !errors.Is(err, fs.ErrExist) {
		return err
	}
	m := merger{directory: d}
	if m.root, err = os.OpenRoot(d.live); err != nil {
		return err
	}
	defer m.root.Close()
	if m.inner, err = createState(filepath.Join(d.live, innerState)); err != nil {
		return err
	}
	defer m.inner.Close()
	lock, err := d.awaitLock(m.inner.OpenFile(lockFile, os.O_RDWR|os.O_CREATE, newFileMode))
	if err != nil {
		return err
	}
	defer closeLocked(lock)
	if m.previousKey, err = m.claim(); err != nil {
		return err
	}
	defer m.unstage()
	return fn(m)
}

// complete applies the pending layout, and reports whether that has changed anything. A failure is only a warning,
// because it must not block the next version.
func (m merger) complete() (changed bool) {
	var pending layout
	found, err := m.inner.load(pendingFile, &pending)
	if found {
		m.Check, m.Before = nil, nil
		changed, err = m.apply(pending)
	}
	if err != nil {
		m.warn(fmt.Errorf("cannot complete the interrupted change of %s: %w", m.Path, err))
	}
	return changed
}

func (m merger) apply(l layout) (changed bool, err error) {
	written, err := m.written()
	if err != nil {
		return false, err
	}
	s, p, err := m.plan(l, written)
	if err != nil {
		return false, err
	}
	if len(p.steps()) == 0 {
		return false, m.adopt(p, written)
	}
	if m.Check != nil {
		if err := m.checkCopy(s, p); err != nil {
			return false, err
		}
		if s, p, err = m.plan(l, written); err != nil { // The check may have taken a long time.
			return false, err
		}
	}
	if err := m.stage(p); err != nil {
		return false, err
	}
	if err := m.before(); err != nil {
		return false, err
	}
	copies := m.newCopier(m.inner)
	if err := copies.preserve(s, p.steps(), written); err != nil {
		return false, err
	}
	copies.recall(p.remove)
	if err := m.inner.store(pendingFile, p.target); err != nil {
		return false, err
	}
	if err := m.inner.write(namesFile, encodeNames(slices.Concat(written, p.names))); err != nil {
		return true, err // The pending layout is as good as a change.
	}
	if err := m.commit(p); err != nil {
		return true, err
	}
	m.warn(m.finish(p, written)) // It is no error, because the caller must reload the service.
	return true, nil
}

// adopt records a layout that the directory has already. During a trial, Before must first add the host's files to the
// fallback, or a revert would delete them.
func (m merger) adopt(p plan, written []string) error {
	isNew := func(name string) bool { return !has(written, name) }
	if _, err := m.inner.Lstat(fallbackFile); err == nil && slices.ContainsFunc(p.names, isNew) {
		if err := m.before(); err != nil {
			return err
		}
	}
	return m.finish(p, written)
}

func (m merger) plan(l layout, written []string) (survey, plan, error) {
	s, err := newSurvey(m.root)
	if err != nil {
		return s, plan{}, err
	}
	p, err := s.plan(l, written)
	return s, p, err
}

func stagedName(i int) string { return fmt.Sprint(innerState, "/", stagedPrefix, i) }

// stage writes the new files. They stay private until commit, because their own directories may be.
func (m merger) stage(p plan) (err error) {
	m.unstage()
	for i, name := range p.write {
		switch e := p.target.Entries[name]; e.Kind {
		case symlink:
			err = m.root.Symlink(string(e.Data), stagedName(i))
		case archive.File, archive.Executable:
			err = createSynced(m.root, stagedName(i), bytesOf(e.Data))
		}
		if err != nil {
			return writeError(filepath.Join(m.Path, name), err)
		}
	}
	return nil
}

// unstage removes what a failure or a crash has left. It ignores errors, because stage meets them again.
func (m merger) unstage() {
	entries, _ := fs.ReadDir(m.root.FS(), innerState)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), stagedPrefix) {
			_ = m.root.Remove(path.Join(innerState, e.Name()))
		}
	}
}

func (m merger) commit(p plan) error {
	if err := m.remove(p.clear); err != nil {
		return err
	}
	for i, name := range p.write {
		if err := m.place(name, stagedName(i), p.target.Entries[name]); err != nil {
			return writeError(filepath.Join(m.Path, name), err)
		}
	}
	if err := m.remove(p.remove); err != nil {
		return err
	}
	synced := map[string]bool{}
	for _, name := range p.steps() {
		dir := path.Dir(name)
		if info, err := m.root.Lstat(dir); synced[dir] || err != nil || !info.IsDir() {
			continue
		}
		synced[dir] = true
		if err := syncIn(m.root, dir); err != nil {
			return err
		}
	}
	return nil
}

// remove keeps a directory in which another program has just created a file.
func (m merger) remove(names []string) error {
	for _, name := range names {
		if err := m.root.Remove(name); ignoreMissing(err) != nil && !errors.Is(err, syscall.ENOTEMPTY) {
			return fmt.Errorf("cannot delete %s: %w", filepath.Join(m.Path, name), errors.Unwrap(err))
		}
	}
	return nil
}

// place creates a directory, or gives a staged file its access rights and its name.
func (m merger) place(name, staged string, e entry) error {
	if e.Kind == symlink {
		_ = m.root.Lchown(staged, e.Access.UID, e.Access.GID) // The owner of a link rarely matters.
		return m.root.Rename(staged, name)
	}
	parent, err := m.root.Lstat(path.Dir(name))
	if err != nil {
		return err
	}
	if e.Kind == archive.Directory {
		if err := m.root.Mkdir(name, modeOf(e.Kind, parent).Perm()); err != nil {
			return err
		}
		made, err := m.root.Lstat(name)
		if err == nil && e.Access == nil && os.Geteuid() != 0 && made.Mode()&fs.ModeSetgid != 0 && made.Mode() == parent.Mode() {
			return nil // It has inherited its group. Any change by a user outside that group would clear the setgid bit.
		}
		return m.grant(name, name, e, parent)
	}
	if err := m.grant(staged, name, e, parent); err != nil {
		return err
	}
	return m.root.Rename(staged, name)
}

// grant gives the file or directory at current the access rights that an entry must have at name.
func (m merger) grant(current, name string, e entry, parent fs.FileInfo) error {
	f, err := m.root.Open(current)
	if err != nil {
		return err
	}
	defer f.Close()
	mode := modeOf(e.Kind, parent)
	if old, err := m.root.Lstat(name); err == nil && old.Mode().IsRegular() {
		mode = withExecutable(old.Mode().Perm(), e.Kind == archive.Executable)
		m.warn(copyAttributes(f, filepath.Join(m.live, name)))
		m.warn(copyAccess(f, filepath.Join(m.live, name), old))
	} else {
		_ = copyAccess(f, filepath.Join(m.live, path.Dir(name)), parent) // A user may create files in another's directory.
	}
	if e.Access != nil {
		mode = e.Access.Mode
		if e.Kind != archive.Directory {
			mode = mode.Perm()
		}
		_, _ = f.Chown(-1, e.Access.GID), f.Chown(e.Access.UID, -1) // Any loss has had its warning, on the way here.
	}
	return f.Chmod(mode)
}

// withExecutable returns a mode that follows an archive's executable bit. Whoever may read a new executable may run it.
func withExecutable(mode fs.FileMode, executable bool) fs.FileMode {
	switch was := mode&0o100 != 0; {
	case executable == was:
		return mode
	case executable:
		return mode | 0o100 | mode&0o044>>2
	}
	return mode &^ 0o111
}

// finish records a complete change. It writes nothing if that is recorded already.
func (m merger) finish(p plan, written []string) (err error) {
	previous := m.inner.ledger()
	if next := previous.after(p, written); !maps.Equal(previous, next) {
		m.warn(m.inner.storeDropped(p.dropped))
		m.warn(m.inner.storeLedger(next))
	}
	names := encodeNames(p.names)
	if old, missing := m.inner.ReadFile(namesFile); missing != nil || !slices.Equal(old, names) {
		err = m.inner.write(namesFile, names)
	}
	if err == nil {
		_ = os.Remove(filepath.Join(m.state, namesFile)) // The record of an earlier exchange would become stale.
	}
	return errors.Join(err, m.inner.remove(pendingFile))
}
