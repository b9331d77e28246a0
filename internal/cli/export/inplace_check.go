package export

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// checkCopy copies the directory, carries out the plan there, and runs the check on the result.
func (m merger) checkCopy(s survey, p plan) error {
	dir, top, err := m.createCopy()
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(top) }() // The next export tries again.
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	c := merger{directory: directory{File: File{Path: dir, Warn: func(error) {}}, live: dir}, root: root}
	if err := m.copyTo(c, s); err != nil {
		return fmt.Errorf("cannot copy %s for the check: %w", m.Path, err)
	}
	if err := root.Mkdir(innerState, 0o700); err != nil {
		return err
	}
	if err := c.stage(p); err != nil {
		return err
	}
	if err := cmp.Or(c.commit(p), root.RemoveAll(innerState)); err != nil {
		return err
	}
	return m.check(dir)
}

// createCopy returns an empty directory, and the path to delete afterwards. It is never inside the live one, where a
// service could load it. The parent is preferred, because a file may include ../common. The names are fixed, so that a
// crash leaves nothing for long.
func (m merger) createCopy() (dir, top string, err error) {
	_ = os.RemoveAll(m.candidate) // Mkdir reports a failure.
	if os.Mkdir(m.candidate, 0o700) == nil {
		return m.candidate, m.candidate, nil
	}
	sum := sha256.Sum256([]byte(m.live))
	top = filepath.Join(os.TempDir(), fmt.Sprintf("cleat-check-%d-%x", os.Geteuid(), sum[:8]))
	dir = filepath.Join(top, filepath.Base(m.live))
	_ = os.RemoveAll(top)
	if err = os.Mkdir(top, 0o700); err == nil { // The live directory may rely on its parent for privacy.
		err = os.Mkdir(dir, 0o700)
	}
	if err != nil {
		return "", "", fmt.Errorf("cannot copy %s for the check: %w; set TMPDIR to a writable directory", m.Path, err)
	}
	return dir, top, nil
}

// copyTo leaves out special files, those that the user may not read, and those that have just been deleted.
func (m merger) copyTo(c merger, s survey) error {
	top, err := m.root.Lstat(".")
	if err != nil {
		return err
	}
	for _, name := range s.names() {
		switch kindOf(s.found[name]) {
		case "":
			continue
		case symlink:
			err = m.copyLink(c, name)
		case archive.Directory:
			err = c.root.Mkdir(name, 0o700)
		default:
			err = m.copyFile(c, name)
		}
		if err == nil && kindOf(s.found[name]) != symlink {
			err = m.copyRights(c, name, s.found[name])
		}
		if ignoreMissing(err) != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return m.copyRights(c, ".", top)
}

func (m merger) copyFile(c merger, name string) error {
	from, err := m.root.Open(name)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := c.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, newFileMode)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return cmp.Or(err, to.Close())
}

func (m merger) copyRights(c merger, name string, info fs.FileInfo) error {
	f, err := c.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	_ = copyAccess(f, filepath.Join(m.live, name), info) // The user may be unable to give files away.
	if info.IsDir() {
		return f.Chmod(modeOf(archive.Directory, info))
	}
	return f.Chmod(info.Mode().Perm())
}

// copyLink keeps the meaning of a link. One that leads into the directory leads into the copy, even if it is absolute,
// and any other leads to the same place as before.
func (m merger) copyLink(c merger, name string) error {
	target, err := m.root.Readlink(name)
	if err != nil {
		return err
	}
	from := filepath.Dir(name)
	if filepath.IsAbs(target) || !filepath.IsLocal(filepath.Join(from, target)) {
		if !filepath.IsAbs(target) {
			target = filepath.Join(m.live, from, target)
		}
		for _, dir := range []string{m.live, m.Path} {
			if rest, inside := below(dir, target); inside {
				target, _ = filepath.Rel(from, rest) // Both are local.
				break
			}
		}
	}
	return c.root.Symlink(target, name)
}
