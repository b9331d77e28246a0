package export

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// ledger tells the export's content from the host's, by file name. It is stored after a change. Anything that it does
// not vouch for is copied, so a missing or stale ledger costs a needless copy, and loses nothing.
type ledger map[string]ledgerEntry

type ledgerEntry struct {
	Sum     [sha256.Size]byte
	Adopted bool // the host's own file had this content already
}

func ledgerOf(tree archive.Tree) ledger {
	l := ledger{}
	for name, e := range tree { // order: into a map
		if e.Kind != archive.Directory {
			l[name] = ledgerEntry{Sum: sha256.Sum256(e.Data)}
		}
	}
	return l
}

// wrote reports whether an export has written this content under this name.
func (l ledger) wrote(name string, file hostFile) bool {
	return !file.link && l[name] == ledgerEntry{Sum: file.sum}
}

// Memo stands in for the ledger of a single file that has no state directory. A service that loads every name beside
// the file may fail on that directory, so its copies go elsewhere; see withCopies. The checksum is also in sumMark, for the
// next process.
type Memo struct{ sum string }

const sumMark = "user.cleat.sum"

// lastSum returns the checksum, in hexadecimal, of the content that an export has last given a single file, or "".
func (f File) lastSum() string {
	if f.Memo != nil && f.Memo.sum != "" {
		return f.Memo.sum
	}
	return readMark(f.Path, sumMark)
}

// after returns the ledger that follows a change in place. written has the export's names before that change.
func (l ledger) after(p plan, written []string) ledger {
	next := ledgerOf(p.target.tree())
	for name, e := range next { // order: into a map
		e.Adopted = !has(p.write, name) && (!has(written, name) || l[name].Adopted)
		next[name] = e
		if !has(p.names, name) { // A revert has given it back to the host.
			delete(next, name)
		}
	}
	return next
}

func (s state) ledger() (l ledger) {
	if _, err := s.load(ledgerFile, &l); err != nil {
		return nil
	}
	return l
}

// storeLedger writes nothing if the ledger is unchanged.
func (s state) storeLedger(l ledger) error {
	if maps.Equal(l, s.ledger()) {
		return nil
	}
	return s.store(ledgerFile, l)
}

// recordContent stores the ledger of a single file or an exchanged directory. An export that keeps no copies does so too,
// so that a later watch does not take its content for the host's.
func (f File) recordContent(c *Content) error {
	if !f.KeepCopies && c.large != nil { // The checksum would cost another rendering.
		return nil
	}
	l := ledgerOf(c.Tree)
	store := func(s state) error { return s.storeLedger(l) }
	if c.Tree != nil {
		return f.ExplainAccess(f.withState(createState, store))
	}
	sum := c.Sum()
	l[filepath.Base(f.Path)] = ledgerEntry{Sum: sum}
	text := hex.EncodeToString(sum[:])
	if text != readMark(f.Path, sumMark) {
		setMark(f.Path, sumMark, text)
	}
	if !f.KeepCopies {
		return nil
	}
	if f.Memo == nil {
		return f.ExplainAccess(f.withState(createState, store))
	}
	f.Memo.sum = text
	if path, _, err := f.statePaths(); err != nil || !(File{Path: path}).exists() {
		return nil
	}
	return f.ExplainAccess(f.withState(openState, store))
}

// preserveFile copies a single file that is about to be replaced or deleted, unless an export has written it, or it is
// empty.
func (f File) preserveFile() error {
	if !f.KeepCopies {
		return nil
	}
	sum, err := stream(f.copyTo).sum()
	if err != nil {
		return unreadable(f.Path, err)
	}
	last := f.lastSum()
	if last == hex.EncodeToString(sum[:]) || sum == sha256.Sum256(nil) {
		return nil
	}
	return f.withCopies(func(s state) error {
		name, file, known := filepath.Base(f.Path), hostFile{content: f.copyTo, sum: sum}, s.ledger()
		if known.wrote(name, file) {
			return nil
		}
		c := f.newCopier(s)
		defer c.prune()
		return c.keep(kindOfCopy(len(known) > 0 || last != ""), name, file)
	})
}

// preserveTree copies the edits in a directory that is about to be exchanged for the next tree.
func (d directory) preserveTree(next archive.Tree) error {
	if err := d.rescueCopies(); err != nil || !d.KeepCopies {
		return err
	}
	return d.withSurvey(func(s survey, written []string) error {
		displaced := slices.DeleteFunc(s.names(), func(name string) bool { return s.holds(name, entry{Entry: next[name]}) })
		return d.withState(openState, func(st state) error { return d.newCopier(st).preserve(s, displaced, written) })
	})
}

// preserve copies the displaced files and links of a directory, except those that an export has written.
func (c copier) preserve(s survey, displaced, written []string) error {
	defer c.prune()
	known := c.state.ledger()
	for _, name := range displaced {
		info := s.found[name]
		if info == nil || info.IsDir() || kindOf(info) == "" {
			continue
		}
		switch file, err := s.hostFile(name); {
		case err != nil:
			if err := unreadable(s.path(name), err); err != nil {
				return err
			}
		case !known.wrote(name, file):
			if err := c.keep(kindOfCopy(has(written, name) && !known[name].Adopted), name, file); err != nil {
				return err
			}
		}
	}
	return nil
}

// hostFile examines a file or a link that was found.
func (s survey) hostFile(name string) (hostFile, error) {
	if kindOf(s.found[name]) == symlink {
		e, err := s.read(name)
		return hostFileOf(e.Entry), err
	}
	content := contentOf(s.root.Open, name)
	sum, err := content.sum()
	return hostFile{content: content, sum: sum}, err
}

func kindOfCopy(exported bool) copyKind {
	if exported {
		return edited
	}
	return original
}

// unreadable refuses to replace a file that cannot be copied. It returns nil if the file does not exist.
func unreadable(path string, err error) error {
	if ignoreMissing(err) == nil {
		return nil
	}
	return fmt.Errorf("%w: %w; let this user read %s, or move it away", errNoCopy, err, path)
}
