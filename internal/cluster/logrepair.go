package cluster

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// A replica whose log is corrupt (state Suspect) or lost queries the other members. A corrupt log is repaired from
// their entries if possible (see replica.LogRepair). Otherwise the replica waits until another member reports that it
// is the leader, which proves that the group has a majority without this replica. The replica then asks the meta group
// to replace it with an empty replica that has a new id. The old files are kept until then, because a recovery may need
// them.
const (
	repairFor    = 3 * time.Second // log repair is tried this long before the replica is replaced
	replaceRetry = 5 * time.Second // interval between requests for a replacement
)

// beginRepair starts the repair of a replica's corrupt log by reading the part that is still intact.
func (rp *repairer) beginRepair(s *Stream, j *repairJob) {
	l := s.local.Load()
	if l == nil {
		rp.retryOpen(s, j)
		return
	}
	if st, ok := rp.host.Log.State(s.id); !ok || st.Damage == nil {
		return // The corruption was found at run time; a restart will locate it.
	}
	m, err := replica.NewLogRepair(rp.host.Log, s.id, l.id, l.machine.Applied())
	if err != nil {
		rp.markLost(s, l.id, fmt.Errorf("%w: %w", replica.ErrLost, err))
		return
	}
	j.log = m
	rp.finishRepair(s, j)
}

func (rp *repairer) askMembers(s *Stream, j *repairJob) {
	f := repairFrame{Group: uint64(s.id), Member: j.id}
	if j.log != nil {
		if a, more := j.log.Wants(); more {
			f.Ask = &a
		}
	}
	for _, m := range s.members() {
		if m.Server != rp.host.ServerID() {
			f.send(rp.peers, m.Server)
		}
	}
}

// receive handles a repair frame. It answers queries directly and queues answers for the reconciler.
func (rp *repairer) receive(from uint64, payload []byte) error {
	var f repairFrame
	if err := json.Unmarshal(payload, &f); err != nil {
		return fmt.Errorf("malformed repair frame: %w", err)
	}
	g := rp.registry.group(wal.GroupID(f.Group))
	switch {
	case g == nil || g.stream == nil || g.server(f.Member) != from:
	case f.Answer || f.Remains != nil || f.Size != nil:
		rp.queue(&f)
	case f.Poll != nil:
		g.answerPoll(&f, func(answer *repairFrame) { answer.send(rp.peers, from) })
	default:
		rp.answer(g, from, &f)
	}
	return nil
}

// answer replies to a query from another server's replica that is under repair. The reply says whether the local
// replica leads, and supplies the requested log entries or starts a snapshot transfer.
func (rp *repairer) answer(g *group, from uint64, f *repairFrame) {
	answer := &repairFrame{Group: f.Group, Answer: true, State: f.State}
	if f.LogOnly {
		g.stateless.note(f.Member)
	}
	r := g.rep.Load()
	if r != nil {
		st := r.Status()
		answer.Member, answer.Leads = r.ID(), st.Leading && !st.CutOff
		answer.Sending = f.State && rp.sendSnapshot(g, r, from, f.Member)
	} else if h := g.stream.health.get(); h.State.NeedsLog() {
		answer.Member = h.Replica
	}
	if f.Ask == nil {
		answer.send(rp.peers, from)
		return
	}
	answer.Entries = replica.Wanted(rp.host.Log, g.id, *f.Ask)
	if r == nil || len(answer.Entries) > 0 {
		answer.send(rp.peers, from)
		return
	}
	conf, lacks, early := r.NeverHad(*f.Ask)
	if early {
		g.shard.Call(func() { r.Outgrow(f.Ask.Above, f.Member) })
	}
	if !lacks {
		answer.send(rp.peers, from)
		return
	}
	answer.Ask, answer.Lacks, answer.Conf = f.Ask, true, replica.EncodeConf(conf)
	// The answer claims that this replica never had the requested entry. The claim must still hold after a crash, so
	// send it only once all earlier writes to the log are durable.
	rp.host.Log.Submit(nil, func(err error) {
		if err == nil {
			answer.send(rp.peers, from)
		}
	})
}

// handleAnswer handles an answer or a log report.
func (rp *repairer) handleAnswer(f *repairFrame) {
	g := rp.registry.group(wal.GroupID(f.Group))
	if g == nil || g.stream == nil {
		return
	}
	s := g.stream
	rp.stranded.record(s, f)
	switch j := rp.job(s); {
	case f.Size != nil:
		rp.handleSize(s, f)
	case f.Remains != nil:
		if f.Remains.Member == f.Member {
			rp.diagnoser.record(s, *f.Remains)
		}
	case j == nil:
	case j.state == repair.LogOnly && f.State && g.server(f.Member) == j.from:
		j.sourceSeen = time.Now()
		if !f.Sending {
			j.sourceSeen = time.Time{} // Try another member.
		}
	case j.state.NeedsLog():
		if f.Leads {
			j.led = time.Now()
		}
		if j.log != nil {
			rp.continueRepair(s, j, f)
		}
		rp.replace(s, j)
	}
}

func (rp *repairer) continueRepair(s *Stream, j *repairJob, f *repairFrame) {
	was, _ := j.log.Wants()
	j.log.Restore(f.Entries)
	if f.Lacks && f.Ask != nil {
		if conf, err := replica.DecodeConf(f.Conf); err == nil {
			j.log.Nack(*f.Ask, f.Member, conf)
		}
	}
	if now, more := j.log.Wants(); !more {
		rp.finishRepair(s, j)
	} else if now != was {
		rp.askMembers(s, j)
	}
}

// finishRepair writes the repaired log entries and restarts the replica, once every corrupt entry has been fetched or
// can be dropped.
func (rp *repairer) finishRepair(s *Stream, j *repairJob) {
	if _, more := j.log.Wants(); more {
		return
	}
	u, dropped, err := j.log.Update()
	j.log, j.repaired = nil, u
	if err != nil {
		rp.markLost(s, j.id, err)
		return
	}
	if rp.handle(s, repair.Event{Kind: repair.EntriesFound, Replica: j.id}) == nil {
		if dropped > 0 {
			s.logger().Info("Repaired replica log by dropping a corrupt uncommitted entry and all later entries", "replica", j.id, "index", dropped)
		} else {
			s.logger().Info("Repaired replica log without losing entries", "replica", j.id)
		}
		rp.resume(s)
	}
}

// replace asks the meta group to replace this replica with an empty one. The request is repeated until the meta group
// changes the stream's replicas.
func (rp *repairer) replace(s *Stream, j *repairJob) {
	a := s.Assignment()
	inMemory := storeOf(&a.Config) == storeMemory
	switch {
	case rp.job(s) != j, time.Since(j.requested) < replaceRetry:
	case j.state == repair.Suspect && time.Since(j.since) < repairFor:
	case s.c.restoredDisk.pending.Load() != nil && !rp.opener.isCurrent(): // The new replica would be treated as restored too.
	case !inMemory && time.Since(j.led) > replaceRetry: // Replacement needs a majority.
	case inMemory && !rp.opener.isCurrent(): // The assignment may be outdated.
	case inMemory && j.state == repair.Suspect: // A reported replica counts as gone, so its log repair must stop first.
		rp.markLost(s, j.id, fmt.Errorf("%w: its log was not repaired in time: %v", replica.ErrLost, s.health.get().Cause))
	default:
		kind := meta.KindReplicaLost
		if inMemory {
			kind = meta.KindMemoryLost
		}
		j.requested = time.Now()
		rp.registry.ProposeMeta(meta.Encode(kind, &meta.ReplicaLost{
			Account: a.Account, Name: a.Config.Name, Group: a.Group, Replica: j.id,
		}), WaiterFunc(func(any, error) {}))
	}
}
