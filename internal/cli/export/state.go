package export

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// innerState is the state directory of an export in place. A service that loads the whole tree meets it, so anyone may
// enter it, and its files are private and have no extensions.
const (
	innerState = archive.StateDir
	stateMode  = 0o755
)

// The files of a state directory, beside the copies of the host's content.
const (
	lockFile     = archive.StateLock   // locked during an export
	namesFile    = "names"             // what exports have written, and may therefore delete
	ledgerFile   = archive.StateLedger // see ledger
	claimFile    = "key"               // see Claim
	pendingFile  = "pending"           // the layout of an unfinished change in place
	droppedFile  = "dropped"           // see Leftovers
	fallbackFile = "fallback"          // see Trial
	failureFile  = "failure"           // see Trial
)

// stateBeside returns the state directory of a file, or of a directory that is exchanged.
func stateBeside(path string) string {
	return filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".cleat")
}

// state is an open state directory.
type state struct{ *os.Root }

// openState refuses a symbolic link, because a service's user may own the parent.
func openState(path string) (state, error) {
	named, err := os.Lstat(path)
	if err != nil {
		return state{}, err
	}
	root, err := os.OpenRoot(path)
	if err != nil {
		return state{}, err
	}
	if opened, err := root.Stat("."); err != nil || !os.SameFile(named, opened) {
		root.Close()
		return state{}, fmt.Errorf("cannot keep state in %s: %w", path, cmp.Or[error](err, syscall.ENOTDIR))
	}
	return state{root}, nil
}

// createState opens a state directory, and creates it if necessary.
func createState(path string) (state, error) {
	err := os.Mkdir(path, stateMode)
	if errors.Is(err, fs.ErrExist) {
		return openState(path)
	} else if err != nil {
		return state{}, err
	}
	syncDirectory(filepath.Dir(path))
	s, err := openState(path)
	if err != nil {
		return s, err
	}
	if info, err := s.Stat("."); err == nil && info.Mode().Perm() != stateMode {
		_ = s.Chmod(".", stateMode|info.Mode()&fs.ModeSetgid) // This undoes the umask. Some file systems have no modes.
	}
	return s, nil
}

// write replaces a file durably.
func (s state) write(name string, data []byte) error { return s.writeFrom(name, bytesOf(data)) }

func (s state) writeFrom(name string, content stream) error {
	temporary := name + "-new"
	err := createSynced(s.Root, temporary, content)
	if err == nil {
		err = s.Rename(temporary, name)
	}
	if err != nil {
		_ = s.Remove(temporary) // The next write replaces it.
		return writeError(filepath.Join(s.Name(), name), err)
	}
	return syncIn(s.Root, ".")
}

// remove deletes a file durably, if it exists.
func (s state) remove(name string) error {
	if err := s.Remove(name); err != nil {
		return ignoreMissing(err)
	}
	return syncIn(s.Root, ".")
}

// store writes a record. It uses gob, because names need not be UTF-8.
func (s state) store(name string, record any) error {
	var data bytes.Buffer
	if err := gob.NewEncoder(&data).Encode(record); err != nil {
		return err
	}
	return s.write(name, data.Bytes())
}

// load reads a record, and reports whether it exists.
func (s state) load(name string, record any) (found bool, err error) {
	f, err := s.Open(name)
	if err != nil {
		return false, ignoreMissing(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return false, err
	}
	if owner, _ := ownerOf(info); owner != os.Geteuid() && s.isInSharedDirectory() {
		return false, fmt.Errorf("%s is %w: it belongs to another user", f.Name(), errUnusable)
	}
	if err := gob.NewDecoder(f).Decode(record); err != nil {
		return false, fmt.Errorf("%s is %w: %w", f.Name(), errUnusable, err)
	}
	return true, nil
}

// isInSharedDirectory reports whether other users can create the state, although they cannot replace the destination.
func (s state) isInSharedDirectory() bool {
	parent, err := os.Stat(filepath.Dir(s.Name()))
	return err != nil || parent.Mode()&fs.ModeSticky != 0
}

// readNames returns the sorted names of a state directory, or nil if it has no such file.
func readNames(path string) ([]string, error) {
	s, err := openState(path)
	if err != nil {
		return nil, ignoreMissing(err)
	}
	defer s.Close()
	record, err := s.ReadFile(namesFile)
	if err != nil {
		return nil, ignoreMissing(err)
	}
	return strings.Split(string(record), "\x00"), nil
}

func encodeNames(names []string) []byte {
	return []byte(strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), "\x00"))
}

// createSynced writes a private file in a new inode.
func createSynced(root *os.Root, name string, content stream) error {
	if err := ignoreMissing(root.Remove(name)); err != nil {
		return err
	}
	f, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, newFileMode)
	if err != nil {
		return err
	}
	return cmp.Or(content(f), f.Sync(), f.Close())
}

// syncIn makes the entries of a directory durable, where the system can.
func syncIn(root *os.Root, dir string) error {
	if runtime.GOOS == "windows" { // It denies the flush of a directory that is open for reading.
		return nil
	}
	f, err := root.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); !errors.Is(err, syscall.EINVAL) && !errors.Is(err, errors.ErrUnsupported) { // Some shared folders cannot.
		return err
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// below returns the rest of a path that is dir itself or lies in it. It does not consult the file system.
func below(dir, path string) (rest string, ok bool) {
	rest, err := filepath.Rel(dir, path)
	return rest, err == nil && filepath.IsLocal(rest)
}
