package export

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
)

// Claim ties a directory that is changed in place to one key. Without it, the exports of two keys would each delete the
// other's files as having left the archive. The state directory records the key, in a file that stays locked until Close.
type Claim struct {
	Key string // includes the bucket

	held *os.File
}

// Close lets the export of another key take the directory over.
func (c *Claim) Close() {
	if c.held != nil {
		closeLocked(c.held)
		c.held = nil
	}
}

// claim returns the key that the directory had so far, if that is another one. It fails while that key's export runs.
func (m merger) claim() (previous string, err error) {
	c := m.Claim
	if c == nil {
		return "", nil
	}
	c.Close() // Someone may have deleted the file. The directory's lock covers the gap.
	f, err := m.inner.OpenFile(claimFile, os.O_RDWR|os.O_CREATE, newFileMode)
	if err != nil {
		return "", err
	}
	key, err := io.ReadAll(f)
	if err != nil {
		f.Close()
		return "", err
	}
	if previous = string(key); previous == c.Key {
		previous = ""
	}
	if !tryLock(f) {
		f.Close()
		if previous != "" {
			return "", fmt.Errorf("%w, that of %s: give each key a directory of its own, such as a subdirectory", errClaimed, previous)
		}
		return "", nil
	}
	c.held = f
	if len(key) == 0 {
		err = c.record()
	}
	return previous, err
}

// takeOver turns the files of the previous key into other files, which stay unless the layout replaces them.
func (m merger) takeOver(l layout) error {
	written, err := m.written()
	if err != nil {
		return err
	}
	if err := m.inner.write(namesFile, nil); err != nil {
		return err
	}
	if i := slices.IndexFunc(written, func(name string) bool { return name != "" && !has(l.Names, name) }); i >= 0 {
		m.warn(fmt.Errorf("the files that were exported from %s stay, such as %s: delete them if they are obsolete",
			m.previousKey, filepath.Join(m.Path, written[i])))
	}
	return m.Claim.record()
}

// record writes the key in place, because a rename would lose the lock.
func (c *Claim) record() error {
	if err := c.held.Truncate(0); err != nil {
		return err
	}
	_, err := c.held.WriteAt([]byte(c.Key), 0)
	return cmp.Or(err, c.held.Sync())
}
