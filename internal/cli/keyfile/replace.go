package keyfile

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// Replace gives a file new content by atomic rename, so that a reader, even after a power failure, sees either the old
// or the new content. It follows a symbolic link, and keeps the file's permissions, owner and group. It calls warn if
// this user may not set the owner or the group. A new file is readable only by its owner, because values may be secrets.
// Replace reports whether the content was different.
func Replace(path string, content []byte, warn func(error)) (changed bool, err error) {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	mode := os.FileMode(0o600)
	info, err := os.Stat(path)
	exists := err == nil
	if exists {
		if !info.Mode().IsRegular() {
			return false, fmt.Errorf("cannot replace %s: it is not a regular file", path)
		}
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
			return false, nil
		}
		mode = info.Mode().Perm()
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return false, fmt.Errorf("cannot create a file in %s: %w", filepath.Dir(path), errors.Unwrap(err))
	}
	if exists {
		if err := copyAccess(f, path, info); err != nil {
			warn(err)
		}
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return false, errors.Join(err, os.Remove(f.Name()))
	}
	return true, nil
}
