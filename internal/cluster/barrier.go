package cluster

import (
	"fmt"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/membership"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// oldDirectory is what a data directory below meta.FormatMin knows of its cluster.
type oldDirectory struct {
	id      host.Identity
	format  int
	members []*meta.Server
	voters  int
}

// readOldDirectory returns nil unless the data directory belongs to a cluster below meta.FormatMin. It changes no file.
// It also returns nil for a damaged directory, which the regular start reports or repairs.
func readOldDirectory(o Options) *oldDirectory {
	id, _, err := host.ReadIdentity(o.FS, o.Dir)
	if err != nil || id.Blank() || id.Format >= meta.FormatMin {
		return nil
	}
	if _, err := o.FS.Stat(filepath.Join(o.Dir, host.RemovedMark)); err == nil {
		return nil // The server starts as an empty one.
	}
	old := &oldDirectory{id: id}
	err = inspectMeta(o.FS, o.Dir, id, func(r *recovery) error {
		conf, err := replica.DecodeConf(r.machine.Applied().Conf)
		old.format, old.members, old.voters = r.machine.Recorded(), r.machine.Servers(), len(conf.GetVoters())
		return err
	})
	if err != nil || len(old.members) == 0 || old.format >= meta.FormatMin {
		return nil
	}
	return old
}

// heldError refuses --hold-format.
func (old *oldDirectory) heldError(dir string) error {
	return fmt.Errorf("the data directory %s has format %d: %w", dir, old.format, membership.ErrHeldTooLow)
}

// startOld starts a member of a cluster below meta.FormatMin. It writes nothing until a majority has been upgraded.
func (c *Cluster) startOld(old *oldDirectory) error {
	c.SetIdentity(old.id)
	c.witness.Load()
	if err := c.Listen(peerHandler{c}); err != nil {
		return err
	}
	c.openLater(func() error {
		if err := c.joiner.Barrier.AwaitMajority(old.members, old.voters); err != nil {
			return fmt.Errorf("%w; the data directory %s is unchanged, so the previous version can be started again", err, c.opts.Dir)
		}
		if err := c.identify(); err != nil {
			return err
		}
		return c.openMember()
	})
	return nil
}
