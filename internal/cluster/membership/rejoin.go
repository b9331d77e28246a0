package membership

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// A server that has lost what it held of the meta group is the same server still, with the replicas of
// streams that it has, but it must not vote there under its old member id. It asks the others for a new
// one, and learns the state from them. Until a majority has given it one, nothing is changed on its disk
// beyond the mark that it is lost.

// Rejoin obtains a new member id in the meta group, and returns the identity with which to open that group. lost says
// why the old member's data is unusable.
func (f *Joiner) Rejoin(lost error) (host.Identity, error) {
	f.host.Options.Logger.Error("Local meta group data is lost; asking to rejoin as a new member", "error", lost)
	if err := f.host.Records.Write(host.MetaRecord, repair.Record{State: repair.Lost, Text: lost.Error()}); err != nil {
		return host.Identity{}, err
	}
	answer := f.askForSeat()
	if answer == nil {
		return host.Identity{}, f.host.Ctx.Err()
	}
	id := f.host.Identity()
	id.Member, id.Founder = answer.Member, false
	id.Format = max(id.Format, markFor(answer.Servers))
	return id, f.takeSeat(id)
}

// askForSeat keeps asking the reachable servers; it returns nil when the server is closed. A new id is issued
// only to a request that names the lost member, so it asks for that first. The id on disk may be from a snapshot, and a
// request with an outdated id would be answered with the current one, which may have voted.
func (f *Joiner) askForSeat() *joinAnswer {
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
		case <-f.host.Ctx.Done():
			return nil
		}
	}
}

// takeSeat puts the old member's state aside and begins as the new one. A crash before the mark is gone
// makes the server ask again.
func (f *Joiner) takeSeat(id host.Identity) error {
	fsys, dir := f.host.Options.FS, filepath.Join(f.host.Options.Dir, host.DamagedDir)
	aside := fsys.PathJoin(dir, fmt.Sprintf("meta-m%d", f.host.Identity().Member))
	if err := fsys.Rename(filepath.Join(f.host.Options.Dir, host.MetaDir, "meta"), aside); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("move the old meta group data to %s: %w", aside, err)
	}
	// Durable before the mark goes: the new member must never find the old one's state.
	if err := errors.Join(durable.SyncDir(fsys, dir), durable.SyncDir(fsys, filepath.Join(f.host.Options.Dir, host.MetaDir))); err != nil {
		return err
	}
	if err := id.Save(fsys, f.host.Options.Dir); err != nil {
		return err
	}
	if err := host.WriteLog(f.host.Log, replica.Joining(meta.MetaGroup)); err != nil {
		return err
	}
	if err := f.host.Records.Remove(host.MetaRecord); err != nil {
		return err
	}
	f.host.Options.Logger.Info("Rejoined the meta group; previous data is quarantined", "member", id.Member, "dir", aside)
	return nil
}
