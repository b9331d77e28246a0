package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// A server that has lost what it held of the meta group is the same server still, with the replicas of
// streams that it has, but it must not vote there under its old member id. It asks the others for a new
// one, and learns the state from them. Until a majority has given it one, nothing is changed on its disk
// beyond the mark that it is lost.

// rejoin obtains another member id in the meta group, and returns the identity with which to open that group.
func (f *bootstrapper) rejoin(lost error) (identity, error) {
	f.host.opts.Logger.Error("Local meta group data is lost; asking to rejoin as a new member", "error", lost)
	if err := f.host.records.Write(metaRecord, repair.Record{State: repair.Lost, Text: lost.Error()}); err != nil {
		return identity{}, err
	}
	answer := f.askForSeat()
	if answer == nil {
		return identity{}, f.host.ctx.Err()
	}
	id := f.host.identity()
	id.member, id.founder = answer.Member, false
	return id, f.takeSeat(id)
}

// askForSeat keeps asking the reachable servers; it returns nil when the server is closed. A new id is issued
// only to a request that names the lost member, so it asks for that first. The id on disk may be from a snapshot, and a
// request with an outdated id would be answered with the current one, which may have voted.
func (f *bootstrapper) askForSeat() *joinAnswer {
	var lost uint64
	ticker := time.NewTicker(bootstrapStep)
	defer ticker.Stop()
	for {
		f.mu.Lock()
		answer := f.joined
		f.joined = nil
		f.mu.Unlock()
		switch {
		case answer == nil:
		case lost == 0:
			lost = answer.Member
		case answer.Member > lost: // Else it is a late answer to the question before.
			return answer
		}
		if !f.requestJoinAll(lost) {
			f.logWaiting("no other server is reachable yet; a majority must admit this server")
		}
		select {
		case <-ticker.C:
		case <-f.host.ctx.Done():
			return nil
		}
	}
}

// takeSeat puts the old member's state aside and begins as the new one. A crash before the mark is gone
// makes the server ask again.
func (f *bootstrapper) takeSeat(id identity) error {
	fsys, dir := f.host.opts.FS, filepath.Join(f.host.opts.Dir, damagedDir)
	aside := fsys.PathJoin(dir, fmt.Sprintf("meta-m%d", f.host.identity().member))
	if err := fsys.Rename(filepath.Join(f.host.opts.Dir, metaDir, "meta"), aside); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("move the old meta group data to %s: %w", aside, err)
	}
	// Durable before the mark goes: the new member must never find the old one's state.
	if err := errors.Join(durable.SyncDir(fsys, dir), durable.SyncDir(fsys, filepath.Join(f.host.opts.Dir, metaDir))); err != nil {
		return err
	}
	if err := id.save(fsys, f.host.opts.Dir); err != nil {
		return err
	}
	if err := writeLog(f.host.log, replica.Joining(meta.MetaGroup)); err != nil {
		return err
	}
	if err := f.host.records.Remove(metaRecord); err != nil {
		return err
	}
	f.host.opts.Logger.Info("Rejoined the meta group; previous data is quarantined", "member", id.member, "dir", aside)
	return nil
}
