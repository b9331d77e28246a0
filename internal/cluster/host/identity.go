package host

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

// Identity records the server and the cluster that a data directory belongs to. The server id is chosen randomly when
// the directory is empty, and never changes, so a server with an empty directory is a new server. Cluster and Member
// are zero until the server has bootstrapped or joined a cluster.
type Identity struct {
	Server  uint64
	Cluster uint64
	Member  uint64 // its Raft id in the meta group
	Founder bool   // it is one of the meta group's initial members
	Format  int    // the lowest format that a build must support to open the directory, or 0; see MarkFormat
}

// Blank reports whether the server is uninitialized: it has not joined or bootstrapped a cluster.
func (id Identity) Blank() bool { return id.Cluster == 0 }

const (
	IdentityFile   = "server.id"
	identityFields = "server %016x\ncluster %016x\nmember %d\nfounder %t\n"
	identityFormat = "cleat 1\n" + identityFields
	// markedFormat is the layout of the identity file once Format is set. Releases up to 0.3 reject its first line,
	// which keeps them from opening the directory.
	markedFormat = "cleat 2\n" + identityFields + "format %d\n"
)

// identityIn is where the identity of a data directory is kept.
func identityIn(fsys vfs.FS, dir string) Doubled { return Doubled{fsys, dir, IdentityFile} }

// ErrIdentityLost is returned for a data directory that has data but no intact copy of the identity file.
var ErrIdentityLost = errors.New("the server's identity is lost")

// ReadIdentity reads the identity from its two copies, and changes no file. It returns ErrIdentityLost if neither is
// intact. The error also matches fs.ErrNotExist if both are missing.
func ReadIdentity(fsys vfs.FS, dir string) (id Identity, both [2]Version, err error) {
	if both, err = identityIn(fsys, dir).Read(); err != nil {
		return id, both, fmt.Errorf("read the server's identity: %w", err)
	}
	var all []Identity
	for _, v := range both {
		if v.Err != nil {
			why := errors.New(v.String())
			if !v.Missing() {
				why = fmt.Errorf("%s is damaged: %w", v.Path, v.Err)
			}
			err = errors.Join(err, why)
			continue
		}
		found, err := parseIdentity(v.Text)
		if err != nil {
			return id, both, fmt.Errorf("%s: %w", v.Path, err) // The file is intact, but of an unknown version.
		}
		all = append(all, found)
	}
	switch len(all) {
	case 0:
		if both[0].Missing() && both[1].Missing() {
			return id, both, fmt.Errorf("%w: %s: %w", ErrIdentityLost, both[0].Path, fs.ErrNotExist)
		}
		return id, both, fmt.Errorf("%w: %w", ErrIdentityLost, err)
	case 1:
		return all[0], both, nil
	}
	if a, b := all[0], all[1]; a.follows(b) {
		return a, both, nil
	} else if b.follows(a) {
		return b, both, nil
	}
	// Of two clusters: one was recovered from the other. The log is put in its place before the identity.
	server, cluster, err := wal.Owner(fsys, filepath.Join(dir, WALDir))
	for _, id := range all {
		if err == nil && id.Server == server && id.Cluster == cluster {
			return id, both, nil
		}
	}
	return id, both, fmt.Errorf("%w: %s and %s contradict each other", ErrIdentityLost, both[0].Path, both[1].Path)
}

// follows reports whether id is the same as old or a later state of the same server. A server joins a cluster only
// once, and its member id and format only increase.
func (id Identity) follows(old Identity) bool {
	old.Format = max(old.Format, id.Format)
	return id == old || id.Server == old.Server && (old.Blank() || id.Cluster == old.Cluster && id.Member > old.Member)
}

func parseIdentity(text []byte) (id Identity, err error) {
	if bytes.HasPrefix(text, []byte("cleat 1\n")) {
		_, err = fmt.Sscanf(string(text), identityFormat, &id.Server, &id.Cluster, &id.Member, &id.Founder)
	} else {
		_, err = fmt.Sscanf(string(text), markedFormat, &id.Server, &id.Cluster, &id.Member, &id.Founder, &id.Format)
	}
	if err != nil {
		return id, fmt.Errorf("unsupported file format: %w", err)
	}
	if id.Format > meta.Format {
		return id, fmt.Errorf("the data directory has format %d, but this build supports only format %d; install the newer build", id.Format, meta.Format)
	}
	return id, nil
}

// LoadIdentity reads the identity and repairs a corrupt copy. For an empty directory, it creates a new, uninitialized
// identity.
func LoadIdentity(fsys vfs.FS, dir string, log *slog.Logger) (Identity, error) {
	id, both, err := ReadIdentity(fsys, dir)
	if err == nil {
		identityIn(fsys, dir).Repair(id.text(), both, log)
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
		err := fmt.Errorf("%w: %s exists, but the identity file %s is missing", ErrIdentityLost, filepath.Join(dir, has[0]), IdentityFile)
		if doubt != nil {
			err = fmt.Errorf("%w (%w)", err, doubt)
		}
		return id, err
	}
	id = Identity{Server: RandomID()}
	return id, id.Save(fsys, dir)
}

func (id Identity) text() []byte {
	if id.Format > 0 {
		return fmt.Appendf(nil, markedFormat, id.Server, id.Cluster, id.Member, id.Founder, id.Format)
	}
	return fmt.Appendf(nil, identityFormat, id.Server, id.Cluster, id.Member, id.Founder)
}

// Save durably writes both copies of the identity.
func (id Identity) Save(fsys vfs.FS, dir string) error {
	if err := identityIn(fsys, dir).Write(id.text()); err != nil {
		return fmt.Errorf("write the server's identity: %w", err)
	}
	return nil
}

// sealFormat ends a small file of text: a checksum over all that is above it.
const sealFormat = "crc32c %08x\n"

// RandomID returns a random id that is not zero.
func RandomID() uint64 {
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

// LockDir creates the data directory if necessary, and locks it against other processes.
func LockDir(fsys vfs.FS, dir string) (io.Closer, error) {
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

// MarkFormat records the cluster's format in the data directory, so that older builds refuse to open it. Only the
// reconciler calls it once the streams run.
func (h *Host) MarkFormat(format int) error {
	id := h.Identity()
	if format < meta.FormatMin || format <= id.Format {
		return nil
	}
	id.Format = format
	if err := id.Save(h.Options.FS, h.Options.Dir); err != nil {
		return err
	}
	h.SetIdentity(id)
	return nil
}
