package routes

import (
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
)

// inbound passes the messages of one peer connection to this server's subscribers. Messages that arrive together share a
// batch, so they cost each client one write.
type inbound struct {
	r     *Routes
	out   broker.Batch
	names []string // scratch
}

// Frame delivers a message that far.Forward has encoded.
func (in *inbound) Frame(server uint64, kind peer.Kind, payload []byte) error {
	d := fields.Reader{B: payload}
	from := broker.Source{Content: broker.ContentUnknown}
	if kind != peer.KindMessage {
		from.Cluster = string(d.Bytes())
	}
	flags, queues := d.Byte(), d.Uvarint()
	from.Class = classOf(flags)
	if reported := (flags >> 1) & 7; reported > 0 {
		from.Content = min(broker.Content(reported-1), broker.ContentUnknown)
	}
	if queues > uint64(len(payload)) {
		return errMalformed
	}
	s := in.readNames(&d, 4+int(queues))
	header := d.Bytes()
	if d.Bad {
		return errMalformed
	}
	if len(header) == 0 {
		header = nil
	}
	if a, plain := in.r.broker.Account(s[0]), flags&1 != 0; kind == peer.KindTraced {
		a.DeliverTraced(&in.out, in.r.peer(server), from, s[1], s[2], s[3], header, d.B, plain, s[4:])
	} else {
		a.DeliverFrom(&in.out, from, s[1], s[2], s[3], header, d.B, plain, s[4:])
	}
	in.out.FlushIfLarge()
	return nil
}

// TurnEnd writes to the clients.
func (in *inbound) TurnEnd() { in.out.Flush() }

// readNames reads n length-prefixed strings, which share one allocation. The slice is valid until the next call.
func (in *inbound) readNames(d *fields.Reader, n int) []string {
	again := *d
	for range n {
		d.Bytes()
	}
	if d.Bad {
		return nil
	}
	again.B = again.B[:len(again.B)-len(d.B)]
	all := string(again.B)
	in.names = in.names[:0]
	for range n {
		size := len(again.Bytes())
		end := len(all) - len(again.B)
		in.names = append(in.names, all[end-size:end])
	}
	return in.names
}
