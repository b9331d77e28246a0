package cluster

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/bufpool"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/wal"
)

// peerHandler receives the transport's callbacks for the cluster.
type peerHandler struct{ c *Cluster }

func (h peerHandler) Hello() json.RawMessage      { return h.c.Hello() }
func (h peerHandler) Greet(from peer.Hello) error { return h.c.joiner.Greet(from) }
func (h peerHandler) Refused(by peer.Hello)       { h.c.joiner.Refused(by) }

// NewReceiver implements peer.Handler.
func (h peerHandler) NewReceiver() peer.Receiver { return h.c.Batching(h) }

// Frame dispatches an incoming frame.
func (h peerHandler) Frame(from uint64, kind peer.Kind, payload []byte) error {
	switch c := h.c; kind {
	case peer.KindRaft:
		return h.receiveRaft(from, payload)
	case peer.KindGenesis:
		return c.joiner.ReceiveBootstrap(from, payload)
	case peer.KindJoin:
		return c.joiner.ReceiveJoin(from, payload)
	case peer.KindCompare:
		return c.checker.ReceiveReport(from, payload)
	case peer.KindSnapshot:
		return c.snapshots.transfers.Receive(from, payload)
	case peer.KindAlive:
		c.Clock.ReceiveSample(from, payload)
		c.ReceiveLiveness(from)
		return nil
	case peer.KindStanding:
		return c.checker.ReceivePositions(from, payload)
	case peer.KindRepair:
		return c.repairer.receive(from, payload)
	}
	return h.requestFrame(from, kind, payload)
}

// requestFrame handles a frame that carries a client's request. If the handler panics, the frame is dropped and the
// connection stays open, because other accounts share it.
func (h peerHandler) requestFrame(from uint64, kind peer.Kind, payload []byte) error {
	defer panics.Contain(h.c.opts.Logger, "peer frame")
	if ok, err := h.c.router.Receive(from, kind, payload); ok {
		return err
	}
	switch f := h.c.Handler(kind); {
	case f != nil:
		return f(from, payload)
	case h.c.opts.MessagesOnly:
		return nil // A frame about streams. Closing the connection would lose the clients' messages.
	}
	return fmt.Errorf("frame of unknown kind %d", kind)
}

// TurnEnd is called after a batch of peer frames was handled. It flushes the buffered replies to other servers and to
// clients.
func (h peerHandler) TurnEnd() { env(h).TurnEnd() }

// Up handles a new connection.
func (h peerHandler) Up(server uint64) {
	h.c.opts.Logger.Info("Connected to server", "server", h.c.PeerName(server))
	h.c.SetUp(server, true)
}

// Down handles a lost connection.
func (h peerHandler) Down(server uint64, refused bool) {
	if h.c.SetUp(server, false) {
		h.c.opts.Logger.Warn("Lost connection to server", "server", h.c.PeerName(server))
	}
	h.c.router.Lost(server)
	h.c.LostServer(server)
	if refused {
		h.peerGone(server)
	}
}

// receiveRaft delivers a peer's Raft messages to their replicas, batched by shard as they were sent.
func (h peerHandler) receiveRaft(from uint64, payload []byte) error {
	type batch struct {
		shard    *replica.Shard
		messages []replica.Incoming
	}
	var batches []batch
	frameBytes := len(payload)
	recycle := frameBytes >= bufpool.MinBytes
	if recycle {
		defer bufpool.Put(payload)
	}
	for len(payload) > 0 {
		id, m, rest, err := peer.DecodeMessage(payload)
		if err != nil {
			return err
		}
		// A message that fills most of a frame too large to recycle keeps the frame instead of copying it.
		keeps := frameBytes > bufpool.MaxBytes && len(m.Entries) == 1 && len(m.Entries[0].Data) > frameBytes*7/8
		payload = rest
		if recycle && !keeps {
			peer.Detach(m)
		}
		g := h.c.group(wal.GroupID(id))
		if g == nil {
			continue
		}
		r := h.c.admitRaft(g, from, m)
		if r == nil {
			h.c.restoredDisk.checkRecipient(g, m.GetTo())
			continue
		}
		if !h.c.admitEntries(g, m.Entries, m.GetCommit()) {
			continue
		}
		i := slices.IndexFunc(batches, func(b batch) bool { return b.shard == g.shard })
		if i < 0 {
			i, batches = len(batches), append(batches, batch{g.shard, make([]replica.Incoming, 0, min(1+len(rest)/16, 16))})
		}
		batches[i].messages = append(batches[i].messages, replica.Incoming{To: r, Message: m})
	}
	for _, b := range batches {
		b.shard.ReceiveAll(b.messages)
	}
	return nil
}

// peerGone is called when a server's process is known to be dead, so that the groups it led can elect a leader without
// waiting for a timeout.
func (h peerHandler) peerGone(server uint64) {
	for _, g := range h.c.groups() {
		r := g.rep.Load()
		if r == nil {
			continue
		}
		if lead := r.Status().Leader; lead != 0 && g.server(lead) == server {
			g.shard.Call(func() { r.PeerGone(lead) })
		}
	}
}
