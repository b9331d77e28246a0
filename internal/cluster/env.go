package cluster

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	pb "go.etcd.io/raft/v3/raftpb"
)

// env implements replica.Env for the shards.
type env struct{ c *Cluster }

func (e env) Now() int64 { return e.c.Clock.Now() }

// Applied is called for each replica that applied entries in one iteration of its shard's loop.
func (e env) Applied(r *replica.Replica) {
	g := groupOf(r)
	e.c.checker.Applied(r)
	if s := g.stream; s != nil {
		e.changed(s)
		e.c.opts.Hooks.Applied(s)
		return
	}
	e.c.reconciler.wake()
}

// LeaderChanged is called when a replica gains or loses leadership, or learns of a new leader.
func (e env) LeaderChanged(r *replica.Replica) {
	g := groupOf(r)
	g.since.Set(time.Now())
	if g.stream != nil {
		g.stream.configure() // Must precede the queued writes, which would be refused without a configuration.
		g.stream.beginHistory()
	}
	g.route.LeaderChanged()
	if g.stream != nil {
		g.stream.expiry.leaderChanged()
		g.stream.health.catchUp.probe(r)
		e.changed(g.stream)
		e.c.opts.Hooks.LeaderChanged(g.stream)
	}
}

// changed notifies maintenance, expiry and the reconciler that a stream has changed.
func (e env) changed(s *Stream) {
	if !s.touched.Load() { // Storing on every write would bounce the cache line between CPUs.
		s.touched.Store(true)
	}
	e.c.upkeep.timed.note(s)
	e.c.reconciler.checkReady(s)
}

// TurnEnd flushes the buffered replies to other servers and to clients.
func (e env) TurnEnd() {
	e.c.router.Flush()
	if e.c.opts.Hooks != nil { // A server without JetStream has no hooks, but peer frames still end turns.
		e.c.opts.Hooks.TurnEnd()
	}
}

// Send passes Raft messages to the transport, batched by server. The log's goroutine also calls it, so it must never wait
// for the log.
func (e env) Send(messages []replica.Outgoing) {
	if e.c.Transport == nil {
		return
	}
	frames := make(map[uint64][]replica.Outgoing, 4)
	var order []uint64
	for _, o := range messages {
		g := groupOf(o.From)
		if g == nil {
			continue
		}
		to := g.server(o.Message.GetTo())
		if o.Message.GetType() == pb.MsgSnap {
			e.c.snapshots.send(g, o.From, to, o.Message)
			continue
		}
		if o.Message.GetType() == pb.MsgPreVote && e.c.restoredDisk.silences(g, o.From) {
			continue
		}
		if frames[to] == nil {
			order = append(order, to)
		}
		frames[to] = append(frames[to], o)
	}
	for _, to := range order {
		for rest := frames[to]; len(rest) > 0; {
			// Raft tolerates lost messages.
			err := e.c.Transport.Queue(to, peer.LaneRaft, peer.KindRaft, func(b []byte) []byte {
				for start := len(b); len(rest) > 0 && len(b)-start < raftFrameBytes; rest = rest[1:] {
					b = peer.AppendMessage(b, uint64(rest[0].From.Group()), rest[0].Message)
				}
				return b
			})
			if err != nil {
				break
			}
		}
		e.c.Transport.Flush(to, peer.LaneRaft)
	}
}

// raftFrameBytes is the size at which a new frame of Raft messages is started. Frames must be bounded, because the
// transport checks its send queue limit only once per frame.
const raftFrameBytes = 4 << 20

// Install installs a received snapshot into the replica's state machine, in the background.
func (e env) Install(r *replica.Replica, token []byte, done func(error)) {
	s := e.c.snapshots
	a := s.redeem(string(token))
	if a == nil {
		done(errors.New("the received snapshot no longer exists"))
		return
	}
	e.c.Go(func() {
		err := s.installFile(r, a.Path)
		a.Done(err)
		done(err)
	})
}
