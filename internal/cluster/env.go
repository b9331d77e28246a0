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
		if to != 0 {
			e.sendTo(to, messages[first:], homes[first:])
		}
	}
}

// sendTo sends the messages whose home is the given server, and clears their homes.
//
// While the link has room, the messages of all groups share a frame. No append is waiting for its turn then, so none can
// be overtaken. Otherwise each message goes into its flow.
func (e env) sendTo(server uint64, messages []replica.Outgoing, homes []uint64) {
	bytes := 0
	for i, o := range messages {
		if homes[i] == server {
			for _, entry := range o.Message.Entries {
				bytes += len(entry.Data)
			}
		}
	}
	fits := bytes < e.c.Transport.Room(server, peer.LaneRaft)
	for first := range homes {
		if homes[first] != server {
			continue
		}
		flow := peer.Urgent
		if !fits {
			flow = raftFlow(messages[first])
		}
		// Raft tolerates lost messages.
		_ = e.c.Transport.Queue(server, peer.LaneRaft, flow, peer.KindRaft, func(b []byte) []byte {
			for i, start := first, len(b); i < len(homes) && len(b)-start < raftFrameBytes; i++ {
				if homes[i] != server {
					continue
				}
				// An append that may have to wait gets its own frame, because the follower sees only complete frames.
				if i > first && !fits && (flow != peer.Urgent || raftFlow(messages[i]) != flow) {
					break
				}
				b, homes[i] = peer.AppendMessage(b, uint64(messages[i].From.Group()), messages[i].Message), 0
			}
			return b
		})
		homes[first] = 0
	}
	e.c.Transport.Flush(server, peer.LaneRaft)
}

// raftFlow returns a message's flow on a full link. Raft is safe in any order, but a follower rejects an append that has
// overtaken another, and a leader's successor needs the appends to win. Heartbeats, votes and reads need not wait.
func raftFlow(o replica.Outgoing) peer.Flow {
	if t := o.Message.GetType(); t == pb.MsgApp || t == pb.MsgTimeoutNow {
		return peer.GroupFlow(uint64(o.From.Group()))
	}
	return peer.Urgent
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
func (e env) Install(_ *replica.Replica, token []byte, done func(error)) {
	if !e.c.snapshots.claim(string(token), done) {
		done(errors.New("the received snapshot no longer exists"))
	}
}
