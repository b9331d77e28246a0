package export

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
)

// withCopies calls fn with the directory for the copies of a single file. That is the state directory beside the file,
// if it needs or has one. Otherwise it is one of the user's, because a service may load every name beside the file.
func (f File) withCopies(fn func(state) error) error {
	beside, _, err := f.statePaths()
	if err != nil {
		return err
	}
	if f.Memo == nil || (File{Path: beside}).exists() {
		return f.withState(createState, fn)
	}
	elsewhere := withUserState(beside, fn)
	if elsewhere == nil {
		return nil
	}
	f.warn(fmt.Errorf("the copies of %s go to %s, on which a service fails if it loads every name there; set XDG_STATE_HOME to a writable directory: %w",
		f.Path, beside, elsewhere))
	return f.withState(createState, fn)
}

// withUserState calls fn with the user's directory that stands in for a state directory.
func withUserState(standsFor string, fn func(state) error) error {
	base, err := userStateDir()
	if err != nil {
		return err
	}
	standsFor, err = filepath.Abs(standsFor)
	if err != nil {
		return err
	}
	file := strings.TrimSuffix(filepath.Base(standsFor)[1:], ".cleat")
	path := filepath.Join(base, "cleat", "copies", fmt.Sprintf("%.100s-%.4x", punctuation.ReplaceAllString(file, "_"), sha256.Sum256([]byte(standsFor))))
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	for dir := filepath.Dir(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) { // Any of them may be new.
		syncDirectory(dir)
	}
	s, err := openState(path)
	if err != nil {
		return err
	}
	defer s.Close()
	return fn(s)
}

// userStateDir returns where this user's programs keep their state.
func userStateDir() (string, error) {
	ofUnit, _, _ := strings.Cut(os.Getenv("STATE_DIRECTORY"), ":")
	for _, dir := range []string{ofUnit, os.Getenv("XDG_STATE_HOME")} {
		if filepath.IsAbs(dir) {
			return dir, nil
		}
	}
	// A systemd unit without User= has no $HOME, and sudo may keep that of another user.
	home := os.Getenv("HOME")
	if info, err := os.Stat(home); err == nil && filepath.IsAbs(home) {
		if owner, _ := ownerOf(info); owner == os.Geteuid() {
			return filepath.Join(home, ".local", "state"), nil
		}
	}
	u, err := user.Current()
	if err != nil {
		return "", err
	}
	return filepath.Join(u.HomeDir, ".local", "state"), nil
}
