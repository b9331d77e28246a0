package forward

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

var le = binary.LittleEndian

// anyTerm marks a command that the leader of any Raft term may propose. It is used for local commands.
const anyTerm = 0

// commandHeader precedes a command that is forwarded to the leader. incarnation identifies the sending process, and
// epoch and order give the command's position in its send order (see epochs.go). unreached, if not 0, is a leader that
// the sender cannot reach and wants the command relayed to. Field sizes below are in bytes. The fields in brackets
// appear only in peer.KindFenced commands and their replies.
//
//	command: | id 8 | group 8 | incarnation 8 | epoch 8 | unreached 8 | [term 8 | order 8] | command |
//	outcome: | id 8 | status 1 | result, or after errNoLeader: leader 8 | [term 8] |
type commandHeader struct{ id, group, incarnation, epoch, unreached, term, order uint64 }

func (h *commandHeader) flow() peer.Flow { return peer.GroupFlow(h.group) }

func (h *commandHeader) kind() peer.Kind {
	if h.term == anyTerm {
		return peer.KindCommand
	}
	return peer.KindFenced
}

func (h *commandHeader) appendTo(b []byte) []byte {
	for _, n := range [...]uint64{h.id, h.group, h.incarnation, h.epoch, h.unreached} {
		b = le.AppendUint64(b, n)
	}
	if h.term == anyTerm {
		return b
	}
	return le.AppendUint64(le.AppendUint64(b, h.term), h.order)
}

func decodeCommand(kind peer.Kind, payload []byte) (h commandHeader, command []byte, err error) {
	d := fields.Reader{B: payload}
	h = commandHeader{id: d.Uint64(), group: d.Uint64(), incarnation: d.Uint64(), epoch: d.Uint64(), unreached: d.Uint64()}
	if kind == peer.KindFenced {
		h.term, h.order = d.Uint64(), d.Uint64()
	}
	if len(d.B) == 0 {
		return h, nil, ErrMalformed
	}
	return h, d.B, nil
}

// statuses maps the status byte of an outcome frame to its error. Unlisted errors and bytes mean an unknown outcome.
var statuses = []error{0: nil, 1: replica.ErrUnavailable, statusUnknown: replica.ErrUnknown, 3: replica.ErrOverloaded, 4: errNoLeader, 5: ErrNoSpace, 6: ErrGone}

const statusUnknown = 2

func errorOf(status byte) error {
	if int(status) >= len(statuses) {
		status = statusUnknown
	}
	return statuses[status]
}

func (h *commandHeader) appendOutcome(b []byte, result any, err error, l leadership) []byte {
	status := slices.IndexFunc(statuses, func(e error) bool { return errors.Is(err, e) })
	if status < 0 {
		status = statusUnknown
	}
	b = append(le.AppendUint64(b, h.id), byte(status))
	switch {
	case err == nil:
		return appendResult(b, result)
	case errors.Is(err, errNoLeader):
		b = le.AppendUint64(b, l.server)
		if h.term != anyTerm {
			b = le.AppendUint64(b, l.term)
		}
	}
	return b
}

func decodeLeadership(body []byte) (leadership, error) {
	switch len(body) {
	case 8:
		return leadership{server: le.Uint64(body)}, nil
	case 16:
		return leadership{le.Uint64(body), le.Uint64(body[8:])}, nil
	}
	return leadership{}, ErrMalformed
}

// appendResult encodes a result of the stream or meta state machine.
func appendResult(b []byte, result any) []byte {
	if r, ok := result.(*stream.Result); ok {
		return stream.AppendResult(b, r)
	}
	j, err := json.Marshal(result)
	if err != nil {
		panic(fmt.Sprintf("forward: encode result %T: %v", result, err)) // Our own types, always encodable.
	}
	return append(b, j...)
}

func decodeResult(group uint64, body []byte) (any, error) {
	if group == meta.MetaGroup {
		r := &meta.Result{}
		return r, json.Unmarshal(body, r)
	}
	r, err := stream.DecodeResult(body)
	if err != nil {
		return nil, err
	}
	r.Far = true
	return r, nil
}
