package export

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// Trial is what the disk records about versions that the service has not accepted. It is an undo log: it begins before the
// first such version is installed, and ends when the service accepts one.
type Trial struct {
	Fallback *Fallback // nil if no version has changed the destination
	Failure  Failure
}

// Fallback describes the saved content of a destination.
type Fallback struct {
	First    bool   // the host has had no earlier version, although it may have files of its own
	Empty    bool   // there were no files to save; only 0.9 reads it, after a downgrade
	Revision uint64 // 0 if unknown
}

// Failure records that the reload of a version has failed.
type Failure struct {
	ID        string // of the version
	Count     int    // 0 for none
	Cause     string
	Output    string // the end of what the command printed, if that is reported
	LateTries int    // since the rejection; see Fallback.First
}

// savedContent is the record of a Fallback.
type savedContent struct {
	Fallback Fallback
	File     *Content // nil if it did not exist
	Layout   layout   // of a directory: the export's files, and any others that it has replaced
	Copied   bool     // the host's content in it also has copies; see upgradeFallback
	Vacated  bool     // a revert has deleted the single file, so one that is there now is the host's
}

// statePaths returns the destination's state directory, and that of the other way to export a directory.
func (f File) statePaths() (own, other string, err error) {
	if !f.Dir {
		path, _, err := f.target()
		return stateBeside(path), "", err
	}
	d, err := f.directory()
	if f.InPlace {
		return filepath.Join(d.live, innerState), d.state, err
	}
	return d.state, filepath.Join(d.live, innerState), err
}

// withState calls fn with the destination's state directory.
func (f File) withState(open func(path string) (state, error), fn func(state) error) error {
	path, _, err := f.statePaths()
	if err != nil {
		return err
	}
	s, err := open(path)
	if err != nil {
		return err
	}
	defer s.Close()
	return fn(s)
}

// LoadTrial returns what an earlier process has left. It ignores a damaged record with a warning, so that the host
// still follows its keys.
func (f File) LoadTrial() (t Trial) {
	f.warn(f.adoptTrial())
	_ = f.withState(openState, func(s state) error { // Usually there is none. SaveFallback reports any other failure.
		saved, err := f.loadFallback(s)
		f.warn(err)
		if saved != nil {
			f.warn(f.upgradeFallback(s, saved))
			t.Fallback = &saved.Fallback
		}
		if _, err := s.load(failureFile, &t.Failure); err != nil {
			t.Failure = Failure{}
			f.warn(err)
		}
		return nil
	})
	return t
}

// adoptTrial moves the records of a trial after a switch between the exchange and InPlace.
func (f File) adoptTrial() error {
	_, path, _ := f.statePaths() // After a failure, there is nothing to open.
	other, err := openState(path)
	if err != nil {
		return nil
	}
	defer other.Close()
	for _, name := range []string{fallbackFile, failureFile} {
		data, err := other.ReadFile(name)
		if err != nil || other.isInSharedDirectory() {
			continue
		}
		if err := f.withState(createState, func(s state) error { return s.write(name, data) }); err != nil {
			return err
		}
		if err := other.remove(name); err != nil {
			return err
		}
	}
	return nil
}

// loadFallback returns nil if there is none that can be used.
func (f File) loadFallback(s state) (*savedContent, error) {
	saved := new(savedContent)
	found, err := s.load(fallbackFile, saved)
	if errors.Is(err, errUnusable) {
		f.warn(err)
		return nil, nil
	}
	if !found {
		return nil, err
	}
	return saved, nil
}

// SaveFallback saves what the next content is about to replace, unless the trial has saved that already. Call it from
// Before. accepted, if not nil, is the last content that the service has accepted, and revision is its revision. It takes
// precedence over the disk, where someone may have edited it.
func (f File) SaveFallback(next, accepted *Content, revision uint64) (fallback Fallback, err error) {
	err = f.withState(createState, func(s state) error {
		saved, err := f.loadFallback(s)
		if err != nil {
			return err
		}
		first := saved == nil
		if first {
			saved = &savedContent{Fallback: Fallback{Revision: revision}, Copied: true}
		}
		if f.Dir {
			err = ignoreMissing(f.saveDirectory(&saved.Layout, first, next.Tree, accepted))
		} else if first || saved.Vacated {
			saved.File, err = f.saveFile(accepted)
			saved.Vacated = false
		}
		if err != nil {
			return err
		}
		if first {
			exported := len(saved.Layout.Names) > 0 || saved.File != nil && len(s.ledger()) > 0
			saved.Fallback.First = accepted == nil && !exported
		}
		saved.Fallback.Empty = saved.File == nil && saved.Layout.tree().Files() == 0
		fallback = saved.Fallback
		return s.store(fallbackFile, saved)
	})
	if err != nil {
		err = fmt.Errorf("cannot save %s for --revert: %w", f.Path, err)
	}
	return fallback, err
}

func (f File) saveFile(accepted *Content) (*Content, error) {
	if accepted != nil {
		return accepted, nil
	}
	data, err := f.read()
	if err != nil {
		return nil, ignoreMissing(err)
	}
	return &Content{Data: data, Shaped: readMark(f.Path, shapedMark) != "", Whole: readMark(f.Path, wholeMark) != "",
		Enclosing: readMark(f.Path, enclosingMark), Sources: readMark(f.Path, sourcesMark)}, nil
}

// saveDirectory adds the other files that the next tree replaces, and at first also the export's own.
func (f File) saveDirectory(l *layout, first bool, next archive.Tree, accepted *Content) error {
	if l.Entries == nil {
		l.Entries = map[string]entry{}
	}
	var spelled map[string]string // of the accepted names
	err := f.withSurvey(func(s survey, written []string) error {
		if accepted != nil {
			spelled = s.spellings(accepted.Tree.Names())
		}
		wanted := slices.Sorted(maps.Values(s.spellings(next.Names())))
		for _, name := range s.names() {
			replaced := has(wanted, name)
			kind := kindOf(s.found[name])
			ours := has(written, name) && kind != symlink
			if kind == "" || ours && !first || !ours && !replaced {
				continue
			}
			e, err := s.read(name)
			if errors.Is(err, fs.ErrNotExist) {
				continue
			} else if err != nil {
				return err
			}
			l.Entries[name] = e
			if ours {
				l.Names = append(l.Names, name)
			}
		}
		return nil
	})
	if first && accepted != nil {
		for name, good := range accepted.Tree { // order: into a map
			name, e := cmp.Or(spelled[name], name), entry{Entry: good}
			if old := l.Entries[name]; old.Kind == good.Kind {
				e.Access = old.Access
			}
			l.Entries[name], l.Names = e, append(l.Names, name)
		}
		l.Names = slices.Compact(slices.Sorted(slices.Values(l.Names)))
	}
	return err
}

// tree returns the entries that an archive could hold.
func (l layout) tree() archive.Tree {
	tree := archive.Tree{}
	for name, e := range l.Entries { // order: into a map
		if e.Kind != symlink {
			tree[name] = e.Entry
		}
	}
	return tree
}

// RestoreFallback puts the saved content back, if there is any, without a check. A repeated call changes nothing. changed
// is that of Replace.
func (f File) RestoreFallback() (changed bool, err error) {
	f.Check, f.Before = nil, nil
	opened := false
	err = f.withState(openState, func(s state) error {
		opened = true
		saved, err := f.loadFallback(s)
		if saved != nil {
			changed, err = f.restore(s, saved)
		}
		return err
	})
	if !opened {
		err = ignoreMissing(err)
	}
	return changed, err
}

func (f File) restore(s state, saved *savedContent) (changed bool, err error) {
	switch {
	case f.InPlace:
		saved.Layout.Reverts = true
		if changed, err = f.merge(saved.Layout); err != nil || len(saved.Layout.Entries) == len(saved.Layout.Names) {
			return changed, err
		}
		// The other files belong to their owners again, whose later edits another restore must not undo.
		maps.DeleteFunc(saved.Layout.Entries, func(name string, _ entry) bool { return !has(saved.Layout.Names, name) })
		return changed, s.store(fallbackFile, saved)
	case f.Dir:
		return f.Replace(&Content{Tree: saved.Layout.tree()})
	case saved.File != nil:
		return f.Replace(saved.File)
	case saved.Vacated:
		return false, nil
	}
	changed, err = f.removeFile()
	if err != nil {
		return false, err
	}
	saved.Vacated = true
	return changed, errors.Join(s.remove(ledgerFile), s.store(fallbackFile, saved))
}

// removeFile deletes a single file, if it exists.
func (f File) removeFile() (changed bool, err error) {
	path, info, err := f.target()
	if err != nil || info == nil {
		return false, err
	}
	if err := f.preserveFile(); err != nil {
		return false, err
	}
	defer syncDirectory(filepath.Dir(path))
	err = os.Remove(path)
	return err == nil, err
}

// RecordFailure stores the failure of a trial.
func (f File) RecordFailure(failure Failure) error {
	return f.withState(createState, func(s state) error { return s.store(failureFile, failure) })
}

// EndTrial deletes the records of a trial, if there are any.
func (f File) EndTrial() error {
	return ignoreMissing(f.withState(openState, func(s state) error {
		if err := errors.Join(s.remove(failureFile), s.remove(fallbackFile)); err != nil {
			return err
		}
		if !f.Dir {
			_ = os.Remove(s.Name()) // It stays if it has a ledger or copies.
		}
		return nil
	}))
}
