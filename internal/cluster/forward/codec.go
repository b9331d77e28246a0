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

// Fences is the name in the greeting of a server that knows peer.KindFenced.
const Fences = "fences"

// anyTerm is the term of a command from or for a server that does not.
const anyTerm = 0

// commandHead precedes a forwarded command, and places it in the sender's order: see epochs.go. What is in brackets is only in a
// command of peer.KindFenced, and in its outcome.
//
//	command: | id 8 | group 8 | life 8 | epoch 8 | unreached 8 | [term 8 | order 8] | command |
//	outcome: | id 8 | status 1 | result, or after errNoLeader: leader 8 | [term 8] |
type commandHead struct{ id, group, life, epoch, unreached, term, order uint64 }

func (h *commandHead) kind() peer.Kind {
	if h.term == anyTerm {
		return peer.KindCommand
	}
	return peer.KindFenced
}

func (h *commandHead) appendTo(b []byte) []byte {
	for _, n := range [...]uint64{h.id, h.group, h.life, h.epoch, h.unreached} {
		b = le.AppendUint64(b, n)
	}
	if h.term == anyTerm {
		return b
	}
	return le.AppendUint64(le.AppendUint64(b, h.term), h.order)
}

func decodeCommand(kind peer.Kind, payload []byte) (h commandHead, command []byte, err error) {
	d := fields.Reader{B: payload}
	h = commandHead{id: d.Uint64(), group: d.Uint64(), life: d.Uint64(), epoch: d.Uint64(), unreached: d.Uint64()}
	if kind == peer.KindFenced {
		h.term, h.order = d.Uint64(), d.Uint64()
	}
	if len(d.B) == 0 {
		return h, nil, ErrMalformed
	}
	return h, d.B, nil
}

// statuses are the outcomes, by their number in a frame. An error or a number that is not listed counts as unknown.
var statuses = []error{0: nil, 1: replica.ErrUnavailable, statusUnknown: replica.ErrUnknown, 3: replica.ErrOverloaded, 4: errNoLeader, 5: ErrNoSpace, 6: ErrGone}

const statusUnknown = 2

func errorOf(status byte) error {
	if int(status) >= len(statuses) {
		status = statusUnknown
	}
	return statuses[status]
}

func (h *commandHead) appendOutcome(b []byte, result any, err error, l leadership) []byte {
	status := slices.IndexFunc(statuses, func(e error) bool { return errors.Is(err, e) })
	if status < 0 {
		status = statusUnknown
	}
	b = append(le.AppendUint64(b, h.id), byte(status))
	switch {
	case err == nil:
		return appendResult(b, result)
	case errors.Is(err, errNoLeader):
		if b = le.AppendUint64(b, l.server); h.term != anyTerm {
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

// appendResult encodes a result of either machine.
func appendResult(b []byte, result any) []byte {
	if r, ok := result.(*stream.Result); ok {
		return stream.AppendResult(b, r)
	}
	j, err := json.Marshal(result)
	if err != nil {
		panic(fmt.Sprintf("remote: encode result %T: %v", result, err)) // Our own types, always encodable.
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
