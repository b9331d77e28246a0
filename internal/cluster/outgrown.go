package cluster

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/wal"
)

// A follower with a full disk stops taking large appends (see admitEntries), so it never reaches the deletes that follow
// them in the log. Once those have made its streams fit, it deletes its outdated state and becomes log-only, which keeps
// its votes and acknowledged entries while it fetches a snapshot.
//
// It cannot repeat that without cause, because each rebuild needs a stream that is smaller than the local replica.
const (
	stalledFor     = 2 * time.Second // without an applied entry, before the leader is asked
	sizeAnswerTTL  = 2 * time.Second // from the query
	outgrownPause  = time.Minute     // between two rebuilds of one replica
	outgrownReason = "it fell behind on a full disk, and the stream has since shrunk to fit"

	// A stream that loses shrinkBytes between two answers is being emptied. A snapshot of it would fill the disk again, and
	// leave no room to apply the remaining deletes, so the rebuild waits until that has stopped for settledFor.
	shrinkBytes = 1 << 20
	settledFor  = 3 * time.Second
)

// sizeFrame is the part of a repairFrame with which a stalled follower asks for the size of the leader's replica. Older
// releases answer without it.
type sizeFrame struct {
	Asked  time.Duration `json:"asked"`  // since the follower's repairer.began; echoed
	Stored int64         `json:"stored"` // the sender's group.storedBytes

	// Spared is set in an answer if the stream has shrunk, and a current majority has its state without the follower.
	Spared bool  `json:"spared,omitempty"`
	Disk   int64 `json:"disk,omitempty"` // with Spared, the leader's group.diskBytes
}

// need returns the disk space for a snapshot of the leader's replica.
func (f *sizeFrame) need() int64 { return f.Disk + f.Disk/overheadShare }

// fullFollower is what the repairer knows about a local follower while the disk is full.
type fullFollower struct {
	applied uint64
	since   time.Time // when applied last changed
	answer  sizeFrame
	shrank  time.Time // when the answers last showed deletes in progress
	rebuilt time.Time
}

// isOutgrown reports whether a log-only replica has given up an intact state for lack of space. It reads the record, so it
// still holds after a restart.
func isOutgrown(h *repair.Health) bool { return h.State == repair.LogOnly && h.Text == outgrownReason }

// rebuildOutgrown asks the leaders of the stalled followers for their sizes. It rebuilds those that have shrunk, if the disk
// then has room for all that it lacks.
func (rp *repairer) rebuildOutgrown(now time.Time) {
	full := rp.ledger.Full()
	if len(rp.fullFollowers) == 0 && !full {
		return
	}
	var shrunk []*Stream
	var gain int64
	known := rp.fullFollowers
	rp.fullFollowers = make(map[wal.GroupID]*fullFollower)
	for _, s := range rp.registry.Streams() {
		f := known[s.id]
		if f == nil {
			f = new(fullFollower)
		}
		rebuilding, pauses := isOutgrown(s.health.get()), now.Sub(f.rebuilt) < outgrownPause
		if full || rebuilding || pauses {
			rp.fullFollowers[s.id] = f
		}
		switch age := now.Sub(rp.began) - f.answer.Asked; {
		case rebuilding:
			gain -= f.answer.need()
		case !full || !rp.askIfStalled(s, f, now) || age < 0 || age > sizeAnswerTTL:
		case f.answer.Spared && !pauses && now.Sub(f.shrank) >= settledFor && f.answer.need() < s.diskBytes():
			shrunk = append(shrunk, s)
			gain += s.diskBytes() - f.answer.need()
		default:
			gain -= max(0, f.answer.Stored-s.storedBytes())
		}
	}
	if len(shrunk) == 0 {
		return
	}
	if room, _ := rp.ledger.MeasureRoom(); room >= 0 || room+gain < 0 || !rp.ledger.MakeRoomForRecords(now) {
		return
	}
	for _, s := range shrunk {
		rp.fullFollowers[s.id].rebuilt = now
		_ = rp.handle(s, repair.Event{Kind: repair.StateLost, Replica: s.local.Load().id, Cause: errors.New(outgrownReason)}) // Retried by tick.
	}
}

// askIfStalled reports whether a healthy follower on disk has stopped advancing, and if so asks its leader for its size.
func (rp *repairer) askIfStalled(s *Stream, f *fullFollower, now time.Time) bool {
	st, l := s.status(), s.local.Load()
	follows := st.Leader != 0 && !st.Leading && !st.Quiesced && st.Stopped == nil
	if l == nil || !follows || s.inMemory() || s.health.state() != repair.Sound || s.receivesSnapshot() || st.Applied != f.applied {
		f.applied, f.since = st.Applied, now
		return false
	}
	if now.Sub(f.since) < stalledFor {
		return false
	}
	query := repairFrame{Group: uint64(s.id), Member: l.id, Size: &sizeFrame{Asked: now.Sub(rp.began), Stored: s.storedBytes()}}
	query.send(rp.peers, s.server(st.Leader))
	return true
}

// handleSize records the leader's answer, or answers a follower. It runs on the reconciler, which keeps the engine open.
func (rp *repairer) handleSize(s *Stream, f *repairFrame) {
	if f.Answer {
		if follower := rp.fullFollowers[s.id]; follower != nil && !isOutgrown(s.health.get()) {
			if follower.answer.Asked == 0 || follower.answer.Stored-f.Size.Stored >= shrinkBytes {
				follower.shrank = time.Now()
			}
			follower.answer = *f.Size
		}
		return
	}
	st := s.status()
	if !st.Leading || st.CutOff || st.Lag(f.Member).Committed == 0 {
		return
	}
	size := &sizeFrame{Asked: f.Size.Asked, Stored: s.storedBytes()}
	if size.Stored < f.Size.Stored && s.currentWithout(f.Member) {
		size.Spared, size.Disk = true, s.diskBytes()
	}
	answer := repairFrame{Group: f.Group, Member: st.Leader, Answer: true, Size: size}
	answer.send(rp.peers, s.server(f.Member))
}

// currentWithout reports whether the other voters that are current and have their state are a majority. Only a leader knows.
func (g *group) currentWithout(member uint64) bool {
	st, current := g.status(), 0
	for _, id := range st.Conf.GetVoters() {
		server := g.server(id)
		if id == st.Leader || id != member && st.CanTakeOver(id) && g.c.Reachable(server) && !g.c.full.has(server) && !g.stateless.has(id) {
			current++
		}
	}
	return len(st.Conf.GetVotersOutgoing()) == 0 && 2*current > len(st.Conf.GetVoters())
}
