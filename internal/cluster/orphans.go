package cluster

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/wal"
)

// identityOf returns the identity that a replica's stored data must match.
func identityOf(a *meta.Stream, member uint64) stream.Identity {
	id := stream.Identity{Name: a.Config.Name, Incarnation: a.Incarnation()}
	if id.Incarnation != 0 || a.Founded(member) { // A later member gets its data from the group.
		id.Created = a.Created
	}
	return id
}

// quarantineOrphans finds local data of Raft groups that the meta group has no record of, and moves it to DamagedDir.
// It runs once after each start. Either the meta group was restored from a snapshot that predates the group, or the
// group was deleted while this server had no meta group data. The two cases look the same, so the data is kept.
func (rc *reconciler) quarantineOrphans() {
	c := rc.c
	if rc.swept || !rc.caughtUp.Load() || len(rc.removed.all) > 0 || c.Ctx.Err() != nil {
		return
	}
	known := map[wal.GroupID]bool{meta.MetaGroup: true}
	for _, a := range c.Meta().Streams("") {
		known[wal.GroupID(a.Group)] = true
	}
	if c.Meta().HasChanges() { // A deletion is about to be carried out.
		return
	}
	rc.swept = true
	logs := slices.DeleteFunc(c.Log.Groups(), func(g wal.GroupID) bool { return known[g] })
	orphans, err := c.stores.replicasExcept(known, len(logs) > 0)
	if err != nil {
		c.opts.Logger.Warn("Cannot scan the data directory for orphaned data of unknown streams", "error", err)
		return
	}
	for _, o := range orphans {
		if o.kind == storeRocks && !slices.Contains(logs, o.group) {
			continue // It stays in the database, and was reported before.
		}
		name, err := c.stores.quarantine(o)
		if err != nil {
			logs = slices.DeleteFunc(logs, func(g wal.GroupID) bool { return g == o.group })
			c.opts.Logger.Warn("Cannot quarantine orphaned data of an unknown stream", "replica", o.name, "error", err)
			continue
		}
		path := filepath.Join(c.opts.Dir, host.DamagedDir, o.name)
		if o.kind == storeRocks {
			path = c.stores.storagePath(o.local)
		}
		c.opts.Logger.Warn("Quarantined data of a stream that the cluster does not know", "stream", name, "replica", o.name, "path", path)
	}
	for _, g := range logs {
		c.Log.Submit([]wal.Update{{Group: g, Remove: true}}, nil)
		c.stores.sweeps.NoteRemoval()
	}
}

var errMetaRewritten = fmt.Errorf("%w: an older build has rewritten the ids of its streams", replica.ErrLost)

// rewritten reports whether a build below format 7 has replayed the meta group's log, which is
// possible if the directory was not yet marked (see MarkFormat). Such a build drops the random part of each stream's
// group id, so the stream would be served empty while its data is stored under the full id.
func rewritten(m *meta.Machine, logs []wal.GroupID) bool {
	issued := make(map[uint64]bool)
	for _, g := range logs {
		if real := (meta.Stream{Group: uint64(g)}); real.Incarnation() != 0 {
			issued[real.IssuedAt()] = true
		}
	}
	return slices.ContainsFunc(m.Streams(""), func(s *meta.Stream) bool { return issued[s.Group] })
}
