package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A server that has lost both copies of its identity must not guess who it is. Alone it stops: nobody else has its data.
// In a cluster it finds its way back by itself:
//
//	the log says which server it is: it is that one, and keeps its replicas, whose votes are in the same log. Which
//	member of the meta group it was it does not know, so it takes a new seat there, see rejoin.go.
//
//	nothing says it: it waits until a cluster has admitted it as a new server, puts aside what it held, and begins empty.
//
// Either way nothing of it is changed on the disk before a majority of the others has answered.

// adviceSingle is for the operator of a single server that does not know any more who it is.
const adviceSingle = "restore the file from a backup of this directory. Without a backup, restart on another data directory, and keep this one because it has the only copy of the data; you can read it with \"cleat inspect\""

// whoAmI finds out which server this is.
func (f *Joiner) whoAmI() error {
	o := f.host.Options
	if o.Route != nil {
		if mark, err := host.ReadFile(o.FS, filepath.Join(o.Dir, host.RemovedMark)); err == nil { // If the mark is unreadable, peers report the removal again.
			f.host.SetIdentity(host.Identity{Server: host.RandomID()})
			f.identityLoss = errRemovedEarly
			if string(mark) == secondClusterMark {
				f.identityLoss = errSecondCluster
			}
			return nil
		}
	}
	id, err := host.LoadIdentity(o.FS, o.Dir, o.Logger)
	f.host.SetIdentity(id)
	if !errors.Is(err, host.ErrIdentityLost) {
		return err
	}
	if o.Route == nil {
		return fmt.Errorf("%w; %s", err, adviceSingle)
	}
	server, cluster, ownerErr := wal.Owner(o.FS, filepath.Join(o.Dir, host.WALDir))
	switch {
	case ownerErr == nil:
		f.host.SetIdentity(host.Identity{Server: server, Cluster: cluster})
		o.Logger.Error("Recovered the server identity from the write-ahead log; stream replicas are kept",
			"dir", o.Dir, "server_id", fmt.Sprintf("%016x", server), "cluster", fmt.Sprintf("%016x", cluster), "error", err)
		return nil
	case !errors.Is(ownerErr, wal.ErrNoOwner) && !durable.Unreadable(ownerErr):
		return errors.Join(err, ownerErr)
	}
	f.host.SetIdentity(host.Identity{Server: host.RandomID()})
	f.identityLoss = err
	o.Logger.Error("Cannot recover the server identity; waiting to join as a new server, which will quarantine the existing data", "error", err)
	return nil
}

// genesisIn is where the bootstrap is kept that a server has accepted.
func genesisIn(fsys vfs.FS, dir string) host.Doubled {
	return host.Doubled{FS: fsys, Dir: dir, Name: host.GenesisFile}
}

// readGenesis finds out what a server has accepted, and changes nothing; g is nil if there is nothing that is right.
func readGenesis(fsys vfs.FS, dir string, id host.Identity) (g *genesis, both [2]host.Version, err error) {
	if both, err = genesisIn(fsys, dir).Read(); err != nil {
		return nil, both, fmt.Errorf("read the saved cluster bootstrap proposal: %w", err)
	}
	for i := range both {
		v := &both[i]
		if v.Err != nil {
			continue
		}
		found := &genesis{}
		if err := json.Unmarshal(v.Text, found); err != nil {
			return nil, both, fmt.Errorf("%s: unsupported file format: %w", v.Path, err)
		}
		isOurs := slices.ContainsFunc(found.Servers, func(s meta.Server) bool { return s.ID == id.Server })
		if isOurs && (id.Blank() || id.Cluster == found.Cluster) && g == nil {
			g = found
		}
	}
	return g, both, nil
}

// loadGenesis is like readGenesis, and also repairs a corrupt copy. An uninitialized server can continue if both copies
// are lost, because it has not voted in the meta group yet, and the server that bootstrapped the cluster notifies it. A
// member needs the file until the meta group has a checkpoint; see MetaInitialState.
func (f *Joiner) loadGenesis() (*genesis, error) {
	d := genesisIn(f.host.Options.FS, f.host.Options.Dir)
	g, both, err := readGenesis(d.FS, d.Dir, f.host.Identity())
	if err != nil {
		return nil, err
	}
	if g != nil {
		d.Repair(append(host.EncodeJSON(g), '\n'), both, f.host.Options.Logger)
		return g, nil
	}
	for i, v := range both {
		if v.Missing() {
			continue
		}
		aside := filepath.Join(d.Dir, host.DamagedDir, fmt.Sprintf("%s-%d", host.GenesisFile, i+1))
		err := durable.MakeDir(d.FS, filepath.Dir(aside))
		if err == nil {
			err = d.FS.Rename(v.Path, aside)
		}
		if errors.Is(err, fs.ErrNotExist) {
			continue // The disk could not say so before.
		}
		if err = errors.Join(err, durable.SyncDir(d.FS, filepath.Dir(v.Path)), durable.SyncDir(d.FS, filepath.Dir(aside))); err != nil {
			return nil, fmt.Errorf("quarantine a corrupt file: %w", err)
		}
		f.host.Options.Logger.Warn("Quarantined a file that has no intact copy", "path", aside, "error", v.String())
	}
	return nil, nil
}

// ForgetSeat clears this server's member id in the meta group, because the stored one is outdated. It returns an error
// that makes the server rejoin under a new member id.
func (f *Joiner) ForgetSeat() error {
	id := f.host.Identity()
	id.Member = 0
	f.host.SetIdentity(id)
	return errSeatForgotten
}

// Losses of what this server held of the meta group.
var (
	errSeatForgotten = fmt.Errorf("%w: the server's meta group member id is lost", replica.ErrLost)
	errNoGenesis     = fmt.Errorf("%w: the meta group has no checkpoint yet, and the list of initial members is lost", replica.ErrLost)
)
