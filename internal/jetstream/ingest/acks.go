package ingest

import (
	"sync"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/stream"
)

// Acks collects the acknowledgements of all streams during one iteration of a shard's loop, so that each connection is
// flushed only once. It is safe for concurrent use. The zero value is ready for use.
type Acks struct {
	mu   sync.Mutex
	next *turn   // what Send will send; nil if nothing is queued
	idle []*turn // to be reused
}

// turn holds queued acknowledgements. Acks.mu guards it until Send takes it, and that call then owns it.
type turn struct {
	out  broker.Batch
	acks []ack
	buf  []byte // the bodies of all acks, in order
}

type ack struct {
	account   *broker.Account
	reply     string
	private   *privateReply
	end       int // the end offset of its body in buf; the body starts at the previous ack's end
	republish []*stream.Republished
}

// add takes one acknowledgement (if its reply is not empty) and messages to publish.
func (r *Acks) add(a *broker.Account, one *heldAck) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addLocked(a, one)
}

// addAll takes the acknowledgements of one stream's turn.
func (r *Acks) addAll(a *broker.Account, all []heldAck) {
	if len(all) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range all {
		r.addLocked(a, &all[i])
	}
}

func (r *Acks) addLocked(a *broker.Account, one *heldAck) {
	t := r.next
	if t == nil {
		t = r.take()
		r.next = t
	}
	if one.private == nil && one.reply != "" {
		t.buf = one.ack.AppendJSON(t.buf)
	}
	t.acks = append(t.acks, ack{account: a, reply: one.reply, private: one.private, end: len(t.buf), republish: one.republish})
}

// Republish queues copies of stored messages for a stream's republish subjects.
func (r *Acks) Republish(a *broker.Account, all []*stream.Republished) {
	r.add(a, &heldAck{republish: all})
}

func (r *Acks) take() *turn {
	if n := len(r.idle); n > 0 {
		t := r.idle[n-1]
		r.idle = r.idle[:n-1]
		return t
	}
	return new(turn)
}

// Send publishes and flushes everything that is queued.
func (r *Acks) Send() {
	r.mu.Lock()
	t := r.next
	r.next = nil
	r.mu.Unlock()
	if t == nil {
		return
	}
	begin := 0
	for i := range t.acks {
		a := &t.acks[i]
		switch {
		case a.reply == "":
		case a.private != nil:
			a.account.PublishPrivate(&t.out, a.reply, "", a.private.header, a.private.data)
		default:
			a.account.Publish(&t.out, a.reply, "", nil, t.buf[begin:a.end])
		}
		for _, m := range a.republish {
			a.account.Publish(&t.out, m.Subject, "", m.Header, m.Data)
		}
		begin = a.end
	}
	t.out.Flush()
	clear(t.acks)
	t.acks, t.buf = t.acks[:0], t.buf[:0]
	r.mu.Lock()
	r.idle = append(r.idle, t)
	r.mu.Unlock()
}

// heldAck is the acknowledgement of a write that the local replica has applied.
type heldAck struct {
	reply     string
	ack       api.PubAck
	private   *privateReply // if set, it is sent instead of ack
	republish []*stream.Republished
}

// privateReply is a reply that has a key's value; see broker.ContentPrivate.
type privateReply struct{ header, data []byte }

// heldAcks delays a stream's acknowledgements until its watchers have been notified of the writes. They cannot wait in
// Acks, because another shard may call Acks.Send at any time.
type heldAcks struct {
	sync.Mutex
	waiting []heldAck
	stopped bool // no notification will follow, so nothing is held
}

// acknowledge queues the acknowledgement of a write. far is set if another server has applied it.
func (g *Handler) acknowledge(a heldAck, far bool) {
	if far {
		g.opts.Acks.add(g.opts.Account, &a)
		return
	}
	g.held.Lock()
	g.held.waiting = append(g.held.waiting, a)
	stopped := g.held.stopped
	g.held.Unlock()
	if stopped {
		g.ReleaseAcks()
	}
}

// ReleaseAcks queues the acknowledgements of the writes that the local replica has applied. The caller has notified the
// stream's watchers.
func (g *Handler) ReleaseAcks() {
	g.held.Lock()
	defer g.held.Unlock()
	g.opts.Acks.addAll(g.opts.Account, g.held.waiting)
	clear(g.held.waiting)
	g.held.waiting = g.held.waiting[:0]
}
