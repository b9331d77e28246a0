package cluster

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// identity says which server of which cluster the data directory belongs to. The server id is drawn
// once, when the directory is empty, and never changes: a server with an empty directory is a new
// one. Cluster and member are zero until the server has founded a cluster or joined one.
type identity struct {
	server  uint64
	cluster uint64
	member  uint64 // raft id in the meta group
	founder bool   // of the meta group's first members
	format  int    // the lowest format that a build must support to open the directory, or 0; see markFormat
}

func (id identity) blank() bool { return id.cluster == 0 }

const (
	identityFile   = "server.id"
	identityFields = "server %016x\ncluster %016x\nmember %d\nfounder %t\n"
	identityFormat = "cleat 1\n" + identityFields
	// markedFormat is the identity of a directory that released builds must not open. They refuse its first line.
	markedFormat = "cleat 2\n" + identityFields + "format %d\n"
)

// identityIn is where the identity of a data directory is kept.
func identityIn(fsys vfs.FS, dir string) doubled { return doubled{fsys, dir, identityFile} }

// errIdentityLost is when a directory has something in it, and neither copy of the identity says whose it is.
var errIdentityLost = errors.New("the server's identity is lost")

// readIdentity finds out whose directory it is, from both places, and changes nothing. It fails with errIdentityLost if
// neither tells, and there is fs.ErrNotExist in that if neither has ever been there, or both are gone.
func readIdentity(fsys vfs.FS, dir string) (id identity, both [2]version, err error) {
	if both, err = identityIn(fsys, dir).read(); err != nil {
		return id, both, fmt.Errorf("read the server's identity: %w", err)
	}
	var all []identity
	for _, v := range both {
		if v.err != nil {
			why := errors.New(v.String())
			if !v.missing() {
				why = fmt.Errorf("%s is damaged: %w", v.path, v.err)
			}
			err = errors.Join(err, why)
			continue
		}
		found, err := parseIdentity(v.text)
		if err != nil {
			return id, both, fmt.Errorf("%s: %w", v.path, err) // Whole, and of another version.
		}
		all = append(all, found)
	}
	switch len(all) {
	case 0:
		if both[0].missing() && both[1].missing() {
			return id, both, fmt.Errorf("%w: %s: %w", errIdentityLost, both[0].path, fs.ErrNotExist)
		}
		return id, both, fmt.Errorf("%w: %w", errIdentityLost, err)
	case 1:
		return all[0], both, nil
	}
	if a, b := all[0], all[1]; a.follows(b) {
		return a, both, nil
	} else if b.follows(a) {
		return b, both, nil
	}
	// Of two clusters: one was recovered from the other. The log is put in its place before the identity.
	server, cluster, err := wal.Owner(fsys, filepath.Join(dir, walDir))
	for _, id := range all {
		if err == nil && id.server == server && id.cluster == cluster {
			return id, both, nil
		}
	}
	return id, both, fmt.Errorf("%w: %s and %s contradict each other", errIdentityLost, both[0].path, both[1].path)
}

// follows reports whether a server became id after it was the other one, or is that still. It joins a cluster once, and
// gets higher member ids there, if any. Its format only rises.
func (id identity) follows(old identity) bool {
	old.format = max(old.format, id.format)
	return id == old || id.server == old.server && (old.blank() || id.cluster == old.cluster && id.member > old.member)
}

func parseIdentity(text []byte) (id identity, err error) {
	if bytes.HasPrefix(text, []byte("cleat 1\n")) {
		_, err = fmt.Sscanf(string(text), identityFormat, &id.server, &id.cluster, &id.member, &id.founder)
	} else {
		_, err = fmt.Sscanf(string(text), markedFormat, &id.server, &id.cluster, &id.member, &id.founder, &id.format)
	}
	if err != nil {
		return id, fmt.Errorf("unsupported file format: %w", err)
	}
	if id.format > meta.Format {
		return id, fmt.Errorf("the data directory has format %d, but this build supports only format %d; install the newer build", id.format, meta.Format)
	}
	return id, nil
}

// loadIdentity reads the identity, and repairs a damaged copy of it, or draws a blank one if the directory holds nothing yet.
func loadIdentity(fsys vfs.FS, dir string, log *slog.Logger) (identity, error) {
	id, both, err := readIdentity(fsys, dir)
	if err == nil {
		identityIn(fsys, dir).repair(id.text(), both, log)
		return id, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	has, doubt, err := belongings(fsys, dir)
	if err != nil {
		return id, fmt.Errorf("check for existing data: %w", err)
	}
	if len(has) > 0 {
		err := fmt.Errorf("%w: %s exists, but the identity file %s is missing", errIdentityLost, filepath.Join(dir, has[0]), identityFile)
		if doubt != nil {
			err = fmt.Errorf("%w (%w)", err, doubt)
		}
		return id, err
	}
	id = identity{server: randomID()}
	return id, id.save(fsys, dir)
}

func (id identity) text() []byte {
	if id.format > 0 {
		return fmt.Appendf(nil, markedFormat, id.server, id.cluster, id.member, id.founder, id.format)
	}
	return fmt.Appendf(nil, identityFormat, id.server, id.cluster, id.member, id.founder)
}

func (id identity) save(fsys vfs.FS, dir string) error {
	if err := identityIn(fsys, dir).write(id.text()); err != nil {
		return fmt.Errorf("write the server's identity: %w", err)
	}
	return nil
}

// sealFormat ends a small file of text: a checksum over all that is above it.
const sealFormat = "crc32c %08x\n"

// randomID draws an id that is not zero.
func randomID() uint64 {
	var b [8]byte
	for {
		if _, err := rand.Read(b[:]); err != nil {
			panic(err) // Never returned by crypto/rand.
		}
		if v := binary.LittleEndian.Uint64(b[:]); v != 0 {
			return v
		}
	}
}

// lockDir makes the data directory and keeps other processes out of it.
func lockDir(fsys vfs.FS, dir string) (io.Closer, error) {
	const choose = "choose another directory with --store_dir"
	if err := durable.MakeDir(fsys, dir); err != nil {
		return nil, fmt.Errorf("the data directory %s cannot be created (%w): create it for this user, or "+choose, dir, err)
	}
	if i, err := fsys.Stat(dir); err == nil && !i.IsDir() {
		return nil, fmt.Errorf("the data directory %s is a file: "+choose, dir)
	}
	lock, err := fsys.Lock(filepath.Join(dir, "lock"))
	if failed := (*fs.PathError)(nil); errors.As(err, &failed) {
		return nil, fmt.Errorf("the data directory %s cannot be written (%w): make this user its owner, or "+choose, dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("the data directory %s cannot be locked, probably because another server uses it (%w): stop that server, or "+choose, dir, err)
	}
	return lock, nil
}

// markFormat records the format in the data directory once it has reached meta.FormatIdentity, so that older builds
// refuse to open the directory. Only the reconciler calls it once the server runs.
func (h *host) markFormat(format int) {
	id := h.identity()
	if format < meta.FormatIdentity || format <= id.format {
		return
	}
	id.format = format
	if err := id.save(h.opts.FS, h.opts.Dir); err != nil {
		h.opts.Logger.Debug("Failed to mark the data directory with its format; retrying", "error", err)
		return
	}
	h.setIdentity(id)
}
