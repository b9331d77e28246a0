package backup

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// Target stores files under slash-separated names.
type Target interface {
	// String identifies the target, and is the same for all processes that use it.
	String() string

	create(name string) (upload, error)
	// open fails with fs.ErrNotExist if the file is missing.
	open(ctx context.Context, name string) (io.ReadCloser, error)
	// list returns the files and directories directly in dir.
	list(ctx context.Context, dir string) ([]dirEntry, error)
	// remove deletes a file or an empty directory. A missing one is not an error.
	remove(ctx context.Context, name string) error
}

type dirEntry struct {
	name string
	size int64 // negative if unknown
	dir  bool
}

// upload is a file that becomes visible, complete and durable, only when it is committed.
type upload interface {
	io.Writer
	commit(ctx context.Context) error
	// discard frees the upload's resources. It has no effect on a committed file.
	discard()
}

// TargetOptions apply to S3 targets.
type TargetOptions struct {
	Endpoint string        // overrides the environment
	Patience time.Duration // how long to repeat an upload after the client's own retries have failed
	SSE      string        // server-side encryption: "", "AES256" or "aws:kms"
	KMSKey   string        // implies "aws:kms"
	Unsigned bool          // send requests without credentials
}

// OpenTarget parses a directory name or an s3:// URL. It does not access the target.
func OpenTarget(location string, o TargetOptions) (Target, error) {
	switch rest, s3 := strings.CutPrefix(location, "s3://"); {
	case s3:
		return openS3(rest, o)
	case location == "" || strings.Contains(location, "://"):
		return nil, cli.Usagef("invalid target %q: use a directory or s3://bucket/prefix", cli.StripURLs(location))
	case o.Endpoint != "" || o.SSE != "" || o.KMSKey != "" || o.Unsigned:
		return nil, cli.Usagef("--endpoint, --sse, --sse-kms-key-id and --no-sign-request require an s3:// target")
	}
	path, err := filepath.Abs(location)
	return directory(path), err
}

// tempPrefix begins the names of uncommitted files.
const tempPrefix = ".tmp-"

// directory is a target in the file system.
type directory string

func (d directory) String() string { return string(d) }

func (d directory) path(name string) string {
	return filepath.Join(string(d), filepath.FromSlash(name))
}

func (d directory) create(name string) (upload, error) {
	path := d.path(name)
	if err := makeDir(filepath.Dir(path)); err != nil {
		return nil, err
	}
	f, err := os.CreateTemp(filepath.Dir(path), tempPrefix)
	if err != nil {
		return nil, err
	}
	share(f.Name(), 0o660)
	return &fileUpload{f, path}, nil
}

func (d directory) open(_ context.Context, name string) (io.ReadCloser, error) {
	return os.Open(d.path(name))
}

func (d directory) list(_ context.Context, dir string) (all []dirEntry, err error) {
	entries, err := os.ReadDir(d.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		entry := dirEntry{name: e.Name(), size: -1, dir: e.IsDir()}
		if info, err := os.Stat(d.path(dir + "/" + e.Name())); err == nil { // It follows symbolic links.
			entry.size, entry.dir = info.Size(), info.IsDir()
		}
		all = append(all, entry)
	}
	return all, err
}

func (d directory) remove(_ context.Context, name string) error {
	if err := os.Remove(d.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

type fileUpload struct {
	*os.File
	path string
}

func (u *fileUpload) commit(context.Context) error {
	if err := errors.Join(u.Sync(), u.Close()); err != nil {
		return err
	}
	if err := os.Rename(u.Name(), u.path); err != nil {
		return err
	}
	return syncDir(filepath.Dir(u.path))
}

func (u *fileUpload) discard() {
	_ = u.Close() // Both fail after a commit.
	_ = os.Remove(u.Name())
}

// share opens a new file or directory to its group if its parent is set up for that: writable by the group, with the
// setgid bit. Hosts on which the backup runs under different uids can then continue each other's backups.
func share(path string, mode fs.FileMode) {
	const shared = fs.ModeSetgid | 0o070
	if parent, err := os.Stat(filepath.Dir(path)); err == nil && parent.Mode()&shared == shared {
		_ = os.Chmod(path, mode) // Some network file systems have fixed modes.
	}
}

// makeDir creates a directory and its parents, and fsyncs the new entries.
func makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
		return err
	}
	if err := makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	share(dir, fs.ModeSetgid|0o770)
	return syncDir(filepath.Dir(dir))
}

func syncDir(dir string) error {
	if runtime.GOOS == "windows" { // It cannot fsync a directory.
		return nil
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
