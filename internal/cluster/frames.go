package cluster

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/bufpool"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/wal"
)

// peerHandler receives the transport's callbacks for the cluster.
type peerHandler struct{ c *Cluster }

// Hello returns this server's handshake data.
func (h peerHandler) Hello() json.RawMessage {
	g := greeting{
		Cluster: h.c.identity().cluster, Seeds: h.c.seeds(), Route: h.c.advertised(), Tags: h.c.tags(),
		MessagesOnly: h.c.opts.MessagesOnly, Liveness: !h.c.opts.MessagesOnly, Commands: true, Compares: true,
		Standings: !h.c.opts.MessagesOnly, MetaFormat: meta.FormatBase, MetaLatest: meta.Format, Notices: true,
	}
	g.Clock = h.c.opts.WallClock()
	if h.c.opts.HoldFormat {
		g.MetaLatest, g.MetaHeld = meta.FormatHeld, meta.Format
	}
	if m := h.c.Meta(); m != nil {
		g.Former = m.FormerIDs()
	}
	h.c.peers.mu.Lock()
	defer h.c.peers.mu.Unlock()
	g.Others = h.c.peers.others
	b, err := json.Marshal(g)
	if err != nil {
		panic(fmt.Sprintf("cluster: encode greeting: %v", err)) // Our own type, always encodable.
	}
	return b
}

// Greet validates and records a peer's handshake.
func (h peerHandler) Greet(from peer.Hello) error {
	var g greeting
	if err := json.Unmarshal(from.Extra, &g); err != nil {
		return fmt.Errorf("malformed handshake: %w", err)
	}
	id := h.c.identity()
	switch {
	case id.cluster != 0 && g.Cluster != 0 && id.cluster != g.Cluster:
		return h.c.foreign(from.Name, &g)
	case g.MessagesOnly || h.c.opts.MessagesOnly: // Servers without JetStream do not bootstrap, so their routes need not match.
	case id.cluster == 0 && g.Cluster == 0 && !g.Notices && !slices.Equal(g.Seeds, h.c.seeds()):
		return fmt.Errorf("cannot bootstrap with a server of an earlier version unless cluster.routes is identical on both (peer: %v, this server: %v); make the lists identical, or run this version on all servers",
			g.Seeds, h.c.seeds())
	}
	if m := h.c.Meta(); m != nil {
		if s := m.Server(from.Server); s != nil && s.Removed && !h.c.placer.readmits(s) {
			return removedError(from.Name, from.Server)
		}
		if err := checkDowngrade(m, g.format()); err != nil && !g.MessagesOnly {
			return err
		}
	}
	if err := h.c.witness.greet(from, &g); err != nil {
		return err
	}
	h.c.locate(&from, &g)
	h.c.clock.observeHandshake(from.Server, g.Clock)
	h.c.peers.note(from, g)
	h.c.addresses.note(from.Server, &g)
	return nil
}

// Refused is called when a peer rejects this server's handshake. It checks whether the reason is that this server was
// removed, was excluded by a cluster recovery, or has the same id as another running server.
func (h peerHandler) Refused(by peer.Hello) {
	var g greeting
	if err := json.Unmarshal(by.Extra, &g); err == nil {
		h.c.checkGivenUp(by.Name, &g)
	}
	switch {
	case by.RefusalCode == peer.RefusedRemoved,
		by.RefusalCode == "" && by.Refused == removedError(h.c.opts.Name, h.c.ServerID()).Error(): // Earlier releases send no code.
		h.c.bootstrapper.removed()
	case by.RefusalCode == peer.RefusedDuplicate:
		h.c.witness.refusedAsDuplicate(by.Name)
	}
}

// Frame dispatches an incoming frame.
func (h peerHandler) Frame(from uint64, kind peer.Kind, payload []byte) error {
	switch c := h.c; kind {
	case peer.KindRaft:
		return h.receiveRaft(from, payload)
	case peer.KindGenesis:
		return c.bootstrapper.receive(from, payload)
	case peer.KindJoin:
		return c.bootstrapper.receiveJoin(from, payload)
	case peer.KindCompare:
		return c.checker.ReceiveReport(from, payload)
	case peer.KindSnapshot:
		return c.snapshots.transfers.Receive(from, payload)
	case peer.KindAlive:
		c.clock.receiveSample(from, payload)
		c.receiveLiveness(from)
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
	h.c.peers.mu.Lock()
	f := h.c.peers.handlers[kind]
	h.c.peers.mu.Unlock()
	switch {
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
	h.c.setUp(server, true)
}

// Down handles a lost connection.
func (h peerHandler) Down(server uint64, refused bool) {
	if h.c.setUp(server, false) {
		h.c.opts.Logger.Warn("Lost connection to server", "server", h.c.PeerName(server))
	}
	h.c.router.Lost(server)
	h.c.lostServer(server)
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
		if payload = rest; recycle && !keeps {
			peer.Detach(m)
		}
		g := h.c.group(wal.GroupID(id))
		if g == nil {
			continue
		}
		r := h.c.admitRaft(g, from, m)
		if r == nil {
			h.c.rollbacks.checkRecipient(g, m.GetTo())
			continue
		}
		i := slices.IndexFunc(batches, func(b batch) bool { return b.shard == g.shard })
		if i < 0 {
			i, batches = len(batches), append(batches, batch{shard: g.shard})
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
