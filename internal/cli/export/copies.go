package export

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// copyKind says where the content of a copy came from. Each kind has its own limits, so that edits cannot displace an
// original.
type copyKind string

const (
	original copyKind = "original" // the host had the file before the export did
	edited   copyKind = "edited"   // the file has changed since the export wrote it
)

// copyLimits bounds the copies of one kind in a state directory.
type copyLimits struct {
	perFile, total int
	bytes          int64
}

var copiesMax = copyLimits{perFile: 5, total: archive.EntriesMax, bytes: 256 << 20}

// A copy is named KIND-NAME-HASH_OF_NAME-HASH_OF_CONTENT. It has no extension, because a service may load the whole tree.
var (
	copyName    = regexp.MustCompile(`^((original|edited)-\w+-[0-9a-f]{8})-[0-9a-f]{16}$`)
	punctuation = regexp.MustCompile(`\W`)
)

// seriesOf returns the start of the names of a file's copies.
func seriesOf(kind copyKind, name string) string {
	return fmt.Sprintf("%s-%.100s-%.4x", kind, punctuation.ReplaceAllString(name, "_"), sha256.Sum256([]byte(name)))
}

// storedCopy is a copy in a state directory. Its modification time is when its content was last replaced.
type storedCopy struct {
	fs.FileInfo
	series string
	kind   copyKind
}

// copies lists the copies, newest first.
func (s state) copies() ([]storedCopy, error) {
	entries, err := fs.ReadDir(s.FS(), ".")
	var all []storedCopy
	for _, e := range entries {
		parts := copyName.FindStringSubmatch(e.Name())
		if info, err := e.Info(); parts != nil && err == nil {
			all = append(all, storedCopy{info, parts[1], copyKind(parts[2])})
		}
	}
	slices.SortStableFunc(all, func(a, b storedCopy) int { return b.ModTime().Compare(a.ModTime()) })
	return all, err
}

// copier saves the host's content during one change. No export ever reads a copy.
type copier struct {
	state  state
	dir    string // what names are relative to
	warn   func(error)
	limits copyLimits
	made   map[string]bool
}

func (f File) newCopier(s state) copier {
	c := copier{state: s, dir: f.Path, warn: f.warn, limits: copiesMax, made: map[string]bool{}}
	if !f.Dir {
		c.dir = filepath.Dir(f.Path)
	}
	return c
}

// hostFile is a file or a link that may need a copy.
type hostFile struct {
	content stream
	sum     [sha256.Size]byte
	link    bool
}

func hostFileOf(e archive.Entry) hostFile {
	return hostFile{bytesOf(e.Data), sha256.Sum256(e.Data), e.Kind == symlink}
}

// keep stores a private copy durably, and logs where. Equal content gets the same name, so retries displace nothing.
func (c copier) keep(kind copyKind, name string, file hostFile) error {
	stored := fmt.Sprintf("%s-%.8x", seriesOf(kind, name), file.sum)
	if err := c.state.writeFrom(stored, file.content); err != nil {
		return fmt.Errorf("%w: %w", errNoCopy, err)
	}
	_ = c.state.Chtimes(stored, time.Time{}, time.Now()) // The file system's own clock may be too coarse to order them.
	c.made[stored] = true
	what := "the host's content of"
	if file.link {
		what = "the target path of the host's link"
	}
	c.warn(fmt.Errorf("%s %s is kept in %s", what, filepath.Join(c.dir, name), filepath.Join(c.state.Name(), stored)))
	return nil
}

// prune deletes the oldest copies beyond the limits, but none of this change.
func (c copier) prune() {
	if len(c.made) == 0 {
		return
	}
	all, err := c.state.copies()
	c.warn(err)
	perFile, total, bytes := map[string]int{}, map[copyKind]int{}, map[copyKind]int64{}
	for _, s := range all {
		fits := perFile[s.series] < c.limits.perFile && total[s.kind] < c.limits.total && bytes[s.kind]+s.Size() <= c.limits.bytes
		if !fits && !c.made[s.Name()] {
			c.warn(c.state.Remove(s.Name()))
			continue
		}
		perFile[s.series]++
		total[s.kind]++
		bytes[s.kind] += s.Size()
	}
}

// recall logs the originals of files that leave the archive. They do not return, because a host cannot tell the rollback
// of a mistake from the retirement of an adopted file.
func (c copier) recall(removed []string) {
	if len(removed) == 0 {
		return
	}
	all, err := c.state.copies()
	c.warn(err)
	newest := map[string]string{}
	for _, s := range slices.Backward(all) {
		newest[s.series] = s.Name()
	}
	for _, name := range removed {
		if stored := newest[seriesOf(original, name)]; stored != "" && !c.made[stored] {
			c.warn(fmt.Errorf("deleting %s, which has left the archive; the host's original is kept in %s",
				filepath.Join(c.dir, name), filepath.Join(c.state.Name(), stored)))
		}
	}
}

// rescueCopies moves the copies of an earlier export in place out of a tree that is about to be exchanged.
func (d directory) rescueCopies() error {
	inner, err := openState(filepath.Join(d.live, innerState))
	if err != nil {
		return nil // There was no such export.
	}
	defer inner.Close()
	all, err := inner.copies()
	if err != nil || len(all) == 0 {
		return err
	}
	for _, s := range all {
		if err := os.Rename(filepath.Join(inner.Name(), s.Name()), filepath.Join(d.state, s.Name())); err != nil {
			return fmt.Errorf("%w: %w", errNoCopy, err)
		}
	}
	d.warn(fmt.Errorf("the copies of the host's files have moved from %s to %s", inner.Name(), d.state))
	return nil
}
