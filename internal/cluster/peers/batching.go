package peers

import (
	"log/slog"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// batched is a registration of HandleBatched.
type batched struct {
	open  func() peer.Receiver
	kinds []peer.Kind
}

// HandleBatched is Handle for frames whose output is cheaper to send together. open is called for each inbound
// connection, so a receiver needs no lock. Its turn also ends before a frame of any other kind, whose handler may be slow.
func (p *Peers) HandleBatched(open func() peer.Receiver, kinds ...peer.Kind) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.batched = append(p.batched, batched{open, kinds})
}

// Batching returns the receiver for one inbound connection. It passes the frames that HandleBatched does not cover to rest.
func (p *Peers) Batching(rest peer.Receiver) peer.Receiver {
	p.mu.Lock()
	defer p.mu.Unlock()
	return newBatching(p.batched, rest, p.host.Options.Logger)
}

type batching struct {
	byKind  [256]peer.Receiver
	current peer.Receiver // the one that has collected output, or nil
	rest    peer.Receiver
	log     *slog.Logger
}

func newBatching(all []batched, rest peer.Receiver, log *slog.Logger) *batching {
	b := &batching{rest: rest, log: log}
	for _, each := range all {
		r := each.open()
		for _, kind := range each.kinds {
			b.byKind[kind] = r
		}
	}
	return b
}

func (b *batching) Frame(from uint64, kind peer.Kind, payload []byte) error {
	r := b.byKind[kind]
	if r != b.current {
		b.flush()
		b.current = r
	}
	if r == nil {
		return b.rest.Frame(from, kind, payload)
	}
	defer panics.Contain(b.log, "peer frame") // The connection stays open, because other accounts share it.
	return r.Frame(from, kind, payload)
}

func (b *batching) TurnEnd() {
	b.flush()
	b.rest.TurnEnd()
}

func (b *batching) flush() {
	r := b.current
	if r == nil {
		return
	}
	b.current = nil
	defer panics.Contain(b.log, "peer frame")
	r.TurnEnd()
}
