package membership

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Barrier holds a server back until no build below meta.FormatMin can return to its cluster or to its data directory.
// All other code uses that format without checking. The directory's mark (host.Identity.Format) records that the server
// has passed. See docs/dev/adr/0024-held-format.md.
//
//	AwaitMajority: only handshakes, and no write -> Raise: only the meta group runs -> the mark -> streams and clients
type Barrier struct {
	host   *host.Host
	peers  *peers.Peers
	roster *Roster

	mu      sync.Mutex
	tooOld  map[uint64]error // the refusals of this cluster's servers, for AwaitMajority
	waiting waitLog
}

// stragglerWait is how long a majority waits for the other members, in case they still run an old build.
const stragglerWait = 2 * time.Second

// ErrHeldTooLow refuses --hold-format for data whose format this build cannot keep.
var ErrHeldTooLow = fmt.Errorf("--hold-format cannot hold a format below %d; "+
	`run version 0.13 and finalize the upgrade there first ("cleat cluster upgrade finalize"), `+
	"or copy the stopped data directories and start every server without --hold-format and CLEAT_HOLD_FORMAT", meta.FormatMin)

// Passed reports whether the data directory is marked with meta.FormatMin or a later format.
func (b *Barrier) Passed() bool { return b.host.Identity().Format >= meta.FormatMin }

// Waiting returns why the barrier holds this server back, or nil.
func (b *Barrier) Waiting() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting.line == "" {
		return nil
	}
	return fmt.Errorf("the upgrade to format %d has not finished: %s", meta.FormatMin, b.waiting.line)
}

// wait records the reason for Waiting, and sleeps for one step. It returns false if the server is stopping.
func (b *Barrier) wait(reason string) bool {
	if b.setReason(reason) {
		b.host.Options.Logger.Warn("Waiting to upgrade the cluster format", "reason", reason)
	}
	return loop.Sleep(b.host.Ctx, bootstrapStep)
}

func (b *Barrier) setReason(reason string) (logIsDue bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, logIsDue = b.waiting.next(reason)
	return logIsDue
}

// refuse returns the error that rejects the handshake of a build below meta.FormatMin.
func (b *Barrier) refuse(server uint64, name string, g *peers.Greeting) error {
	id := b.host.Identity()
	if b.Passed() {
		return downgradeError(g.Format(), id.Format)
	}
	err := fmt.Errorf("server %q runs a version before 0.13 (format %d), which has no rolling upgrade to format %d; "+
		"stop all servers and upgrade them together, or upgrade to 0.13 first", name, g.Format(), meta.Format)
	b.mu.Lock()
	defer b.mu.Unlock()
	if !id.Blank() && g.Cluster == id.Cluster {
		b.tooOld[server] = err
	}
	return err
}

// AwaitMajority returns once a majority of the meta group's voters runs a supported build, or fails if a member runs
// an older one. The caller has not written to the data directory, so the old build can then be put back. members and
// voters are what the directory knows.
func (b *Barrier) AwaitMajority(members []*meta.Server, voters int) error {
	b.peers.Remember(members)
	absent := func(s *meta.Server) bool { return !b.peers.IsUp(s.ID) }
	for lacked := time.Now(); ; {
		if err := b.refusalOf(members); err != nil {
			return err
		}
		upgraded := 1
		for _, g := range b.peers.StoragePeers() { // order: counted
			if g.Cluster == b.host.Identity().Cluster { // It may have joined while this server was down.
				upgraded++
			}
		}
		switch {
		case 2*upgraded <= voters:
			lacked = time.Now()
		case !slices.ContainsFunc(members, absent), time.Since(lacked) >= stragglerWait:
			return nil
		}
		if !b.wait("a majority of the servers must run version 0.13 or later; start the others") {
			return b.host.Ctx.Err()
		}
	}
}

func (b *Barrier) refusalOf(members []*meta.Server) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range members {
		if err := b.tooOld[s.ID]; err != nil {
			return err
		}
	}
	return nil
}

// Raise records meta.FormatMin for all members, absent ones too, and then marks the data directory. It reports false
// if the server stops first. A new cluster has nothing to roll back to, so it ignores --hold-format.
func (b *Barrier) Raise(newCluster bool) bool {
	for {
		err := b.raiseRecords(newCluster)
		if err == nil {
			err = b.host.MarkFormat(meta.FormatMin)
		}
		if err == nil {
			b.setReason("")
			return true
		}
		if !b.wait(err.Error()) {
			return false
		}
	}
}

var errNoMetaQuorum = errors.New("the meta group has no leader, or this server has not caught up with it")

// raiseRecords returns nil once the meta group has committed meta.FormatMin for every member. It records no higher
// format, which would lock out an absent server of the previous release.
func (b *Barrier) raiseRecords(newCluster bool) error {
	ro, m := b.roster, b.host.Meta()
	if m.Floor() >= meta.FormatMin {
		return nil
	}
	if ro.wait(ro.metaLog.ReadMeta) != nil || len(m.Servers()) == 0 {
		return errNoMetaQuorum
	}
	for _, s := range m.Servers() {
		switch {
		case m.Floor() >= meta.FormatMin:
			return nil
		case !newCluster && b.holds(s.ID):
			return fmt.Errorf("server %q holds format %d: %w", s.Name, m.Recorded(), ErrHeldTooLow)
		case !b.peers.IsUp(s.ID) && ro.answers(s.ID): // A peer of the previous release accepts old builds.
			return fmt.Errorf("server %q is connected to other servers but not to this one, and may run a version before 0.13; stop it or upgrade it", s.Name)
		}
	}
	if ro.wait(func(done func(error)) { ro.raiseFormats(m.Servers(), meta.FormatMin, done) }) != nil || m.Floor() < meta.FormatMin {
		return errNoMetaQuorum
	}
	return nil
}

// holds reports whether a server is running with --hold-format.
func (b *Barrier) holds(server uint64) bool {
	if server == b.host.ServerID() {
		return b.host.Options.HoldFormat
	}
	info := b.peers.PeerInfo(server)
	return info.Up && info.MetaHeld != 0
}

// markFor returns the mark for the directory of a server that enters a cluster with these members. It is 0 if the
// server has yet to pass the barrier.
func markFor(members []meta.Server) int {
	if len(members) == 0 || slices.ContainsFunc(members, func(s meta.Server) bool { return s.Format < meta.FormatMin }) {
		return 0
	}
	return meta.FormatMin
}
