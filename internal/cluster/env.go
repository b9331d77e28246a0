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
	homes := make([]uint64, 0, 128) // for each message, its server; 0 if there is nothing (more) to send
	for _, o := range messages {
		homes = append(homes, e.route(o))
	}
	for first, to := range homes {
		if to == 0 {
			continue
		}
		for i := first; i < len(homes); {
			// Raft tolerates lost messages.
			err := e.c.Transport.Queue(to, peer.LaneRaft, peer.KindRaft, func(b []byte) []byte {
				for start := len(b); i < len(homes) && (homes[i] != to || len(b)-start < raftFrameBytes); i++ {
					if homes[i] == to {
						b = peer.AppendMessage(b, uint64(messages[i].From.Group()), messages[i].Message)
					}
				}
				return b
			})
			if err != nil {
				break
			}
		}
		e.c.Transport.Flush(to, peer.LaneRaft)
		for i := first; i < len(homes); i++ {
			if homes[i] == to {
				homes[i] = 0
			}
		}
	}
}

// route returns the server to send a message to. It returns 0 if the message is dropped, or starts a snapshot transfer.
func (e env) route(o replica.Outgoing) (server uint64) {
	g := groupOf(o.From)
	if g == nil || o.Message.GetType() == pb.MsgPreVote && e.c.restoredDisk.silences(g, o.From) {
		return 0
	}
	to := g.server(o.Message.GetTo())
	if o.Message.GetType() == pb.MsgSnap {
		e.c.snapshots.send(g, o.From, to, o.Message)
		return 0
	}
	return to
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
