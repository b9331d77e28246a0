package cluster

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/disk"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// DirState says how a data directory has been used.
type DirState int

// The states of a data directory.
const (
	DirUnknown    DirState = iota
	DirEmpty               // its server has never belonged to a cluster, not even to its own
	DirUnused              // its server was always standalone, and has no stream; a cluster's server treats it as empty
	DirStandalone          // its server was always standalone, and has data; empty servers can join it
	DirMember              // its server is or was a member of a cluster
)

// InspectDir returns the state of a data directory and its cluster id. It changes no file and takes no lock.
func InspectDir(fsys vfs.FS, dir string) (state DirState, cluster uint64, err error) {
	id, _, err := host.ReadIdentity(fsys, dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && !hasEntries(fsys, dir, host.WALDir, host.MetaDir, host.StreamsDir):
		return DirEmpty, 0, nil
	case err != nil:
		return DirUnknown, 0, err
	case id.Blank():
		return DirEmpty, 0, nil
	case id.Cluster != id.Server: // See Joiner.Standalone.
		return DirMember, id.Cluster, nil
	}
	if _, err := fsys.Stat(filepath.Join(dir, host.CopiesDir, host.SeenFile)); err == nil {
		return DirMember, id.Cluster, nil // It has had peers, so the log need not be read.
	}
	err = inspectMeta(fsys, dir, id, func(r *recovery) error {
		switch {
		case len(r.machine.AllServers()) > 1:
			state = DirMember
		case len(r.machine.Streams("")) > 0, len(r.c.Log.Groups()) > 1, hasEntries(fsys, dir, host.StreamsDir, host.DamagedDir):
			state = DirStandalone
		default:
			state = DirUnused
		}
		return nil
	})
	return state, id.Cluster, err
}

// inspectMeta replays the meta group's log on an overlay, because the checkpoint may lack the latest streams and servers.
// It calls look with the result in r.machine.
func inspectMeta(fsys vfs.FS, dir string, id host.Identity, look func(r *recovery) error) (err error) {
	r := &recovery{c: New(Options{FS: unlocked{disk.Overlay(fsys)}, Dir: dir, Logger: slog.New(slog.DiscardHandler)})}
	defer func() { err = errors.Join(err, r.c.Close()) }()
	r.c.SetIdentity(id)
	if err := r.openState(); err != nil {
		return err
	}
	return r.withMeta(func(replica.Entry) error { return look(r) })
}

// unlocked is a file system without locks, for reading the directory of a running server.
type unlocked struct{ vfs.FS }

func (unlocked) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

// hasEntries reports whether any of the subdirectories has an entry or cannot be read.
func hasEntries(fsys vfs.FS, dir string, subdirs ...string) bool {
	for _, sub := range subdirs {
		names, err := fsys.List(filepath.Join(dir, sub))
		if len(names) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
			return true
		}
	}
	return false
}

// unusedMark is the content of host.RemovedMark while retireUnused moves the files, so that it continues after a crash.
const unusedMark = "unused standalone\n"

var errUnused = errors.New("the data directory belonged to a standalone server without streams")

// retireUnused moves the state of an unused standalone server aside, so that the server starts as an empty one. It runs
// before the first handshake, because a client or an empty server could otherwise take it for the cluster. A server
// without routes keeps its state, because it may never be called.
func (c *Cluster) retireUnused() error {
	o := c.opts
	path := filepath.Join(o.Dir, host.RemovedMark)
	mark, err := host.ReadFile(o.FS, path)
	if string(mark) == unusedMark {
		return c.PutAllAside(errUnused)
	}
	if err == nil || len(c.Seeds()) == 0 {
		return nil
	}
	if state, _, err := InspectDir(o.FS, o.Dir); err != nil || state != DirUnused {
		return nil // The regular start reports any damage.
	}
	if err := durable.Replace(o.FS, path, ".new", []byte(unusedMark)); err != nil {
		return err
	}
	return c.PutAllAside(errUnused)
}
