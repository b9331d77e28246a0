package replica

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A completed log write usually does not wake the shard, because a wake-up is expensive and there is rarely work to do.
// A follower only has to acknowledge the write, which the log's goroutine does for it. A leader cannot commit until
// another member has acknowledged too. The completion event therefore stays in the shard's inbox until the next event
// or tick, unless a replica needs it sooner; see needsWrite.

// writes counts the shard's log submissions, which complete in order. Only the shard's goroutine uses it.
type writes struct {
	begun, done uint64
	awaited     uint64 // the owner's copy of inbox.awaited
	progress    uint64 // tick of the last completion, or of the first submission after an idle period
	sync        floor  // of the time from a submission until it is durable

	inline     bool   // see WriteInline
	inlineFrom uint64 // the tick before which nothing is written inline; see noteVolatileWrite
	queued     bool   // the turn has left a submission for Run to write
}

// WriteInline makes the shard fsync a small round on its own goroutine, instead of waking the log's writer and being woken
// in turn. A slow disk then blocks the shard, so this is only for a standalone server, whose shards neither send
// heartbeats nor serve reads. It must be called before Run.
func (s *Shard) WriteInline() { s.writes.inline = true }

// inlineBytesMax is the largest round that is written inline. Larger ones may be overlapped by the next round.
const inlineBytesMax = 32 << 10

// mayWriteInline reports whether the turn has one small round to write, and nothing else to do during its fsync.
func (s *Shard) mayWriteInline() bool {
	if w := &s.writes; !w.inline || w.begun != w.done || len(s.dirty) != 1 || len(s.out.updates) == 0 {
		return false
	}
	r := s.dirty[0]
	return len(r.applies) == 0 && r.inflight.rounds == 1 && r.inflight.bytes <= inlineBytesMax && s.ticks.Load() >= s.writes.inlineFrom
}

// volatileBusyTicks is for how long after a write to a volatile log the shard expects another.
const volatileBusyTicks = 50

// noteVolatileWrite records a write that needed no disk. The next one must not wait for an inline fsync of another group.
func (s *Shard) noteVolatileWrite() {
	s.writes.inlineFrom = s.ticks.Load() + volatileBusyTicks
	s.bulk.Load().noteWrite()
}

// writeQueued writes the submission that the last turn has queued, if any. It runs between turns.
func (s *Shard) writeQueued() {
	if s.writes.queued {
		s.writes.queued = false
		s.log.WriteQueued()
	}
}

// writer is a replica waiting for a log write, with the responses that Raft wants delivered afterwards.
type writer struct {
	r         *Replica
	responses []*pb.Message
}

// submit passes the turn's updates to the log, with wal.Log.Submit or wal.Log.Queue.
func (s *Shard) submit(to func([]wal.Update, func(error))) {
	w, writers := &s.writes, slices.Clone(s.out.writers)
	if w.begun == w.done {
		w.progress = s.ticks.Load()
	}
	w.begun++
	number, clock, submitted := w.begun, s.clock, s.clock()
	// Only writes of entries are timed. An update without entries needs no fsync, so it would make the disk look faster
	// than it is.
	timed := slices.ContainsFunc(s.out.updates, func(u wal.Update) bool { return len(u.Entries) > 0 })
	if timed {
		s.bulk.Load().noteWrite()
	}
	to(s.out.updates, func(err error) {
		var took time.Duration
		if timed {
			took = clock() - submitted
		}
		if err == nil {
			s.acknowledge(writers)
		}
		s.push(event{kind: evWritten, write: number, took: took, writers: writers, err: err})
	})
	clear(s.out.updates)
	clear(s.out.writers)
	s.out.updates, s.out.writers = s.out.updates[:0], s.out.writers[:0]
}

// acknowledge sends other members the Raft responses that had to wait for a log write. Responses addressed to the local
// member stay in writers. It runs on the write-ahead log's goroutine.
func (s *Shard) acknowledge(writers []writer) {
	var out []Outgoing
	for i := range writers {
		w := &writers[i]
		own := w.responses[:0]
		for _, m := range w.responses {
			if m.GetTo() == w.r.cfg.ID {
				own = append(own, m)
			} else if w.r.status.Load().Stopped == nil {
				out = append(slices.Grow(out, len(writers)-i), Outgoing{From: w.r, Message: m})
			}
		}
		w.responses = own
	}
	if len(out) > 0 {
		s.env.Send(out)
	}
}

// written notifies the replicas that their updates are durable, or stops the shard on an error.
func (s *Shard) written(writers []writer, err error) {
	s.writes.done++
	s.writes.progress = s.ticks.Load()
	if err != nil {
		s.stop(err)
		return
	}
	for _, w := range writers {
		if w.r.failed == nil {
			w.r.appends--
			w.r.deliver(w.responses, &s.out)
			w.r.volatile.written(&s.out)
			s.mark(w.r)
		}
	}
}

// awaitWrites makes the shard wake up when each log write that is now in flight completes. That includes a write that
// has just completed.
func (s *Shard) awaitWrites() {
	if w := &s.writes; w.awaited < w.begun {
		w.awaited = w.begun
		s.inbox.await(w.begun)
	}
}

// diskStalled returns for how many ticks writes have been in flight without any completing.
func (s *Shard) diskStalled() uint64 {
	if s.writes.begun == s.writes.done {
		return 0
	}
	return s.ticks.Load() - s.writes.progress
}
