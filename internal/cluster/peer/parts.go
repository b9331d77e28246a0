package peer

import (
	"encoding/binary"
	"fmt"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

// A part carries a piece of a large frame, so that other frames can pass between the pieces. Each flow has at most one
// incomplete frame. kind and size are those of the whole frame and its payload.
//
//	| flow 8 | kind 1 | size 4 | data ... |
const partHeader = 13

// incompleteBytesMax bounds the incomplete frames of one connection. It exceeds what any lane's sender can hold.
const incompleteBytesMax = 256 << 20

func appendPart(dst []byte, flow Flow, kind Kind, size int, data []byte) []byte {
	return appendFrame(dst, kindPart, func(b []byte) []byte {
		b = append(binary.LittleEndian.AppendUint64(b, uint64(flow)), byte(kind))
		return append(binary.LittleEndian.AppendUint32(b, uint32(size)), data...)
	})
}

// assembler joins the parts that arrive on one connection.
type assembler struct {
	frames map[Flow]*incomplete
	bytes  int
}

type incomplete struct {
	kind    Kind
	payload []byte
	filled  int
}

// add consumes the payload of a part. It returns the frame that the part completes, or else kindPart.
func (a *assembler) add(part []byte) (Kind, []byte, error) {
	defer bufpool.Put(part)
	if len(part) < partHeader {
		return 0, nil, fmt.Errorf("%w: short part", errFrame)
	}
	flow, kind := Flow(binary.LittleEndian.Uint64(part)), Kind(part[8])
	size, data := binary.LittleEndian.Uint32(part[9:]), part[partHeader:]
	f := a.frames[flow]
	if f == nil {
		if kind < KindFirst || size >= frameBytesMax || a.bytes+int(size) > incompleteBytesMax {
			return 0, nil, fmt.Errorf("%w: part of kind %d and length %d", errFrame, kind, size)
		}
		if a.frames == nil {
			a.frames = make(map[Flow]*incomplete)
		}
		f = &incomplete{kind: kind, payload: bufpool.Get(int(size))}
		a.frames[flow], a.bytes = f, a.bytes+int(size)
	}
	if kind != f.kind || int(size) != len(f.payload) || f.filled+len(data) > len(f.payload) {
		return 0, nil, fmt.Errorf("%w: a part does not continue its frame", errFrame)
	}
	f.filled += copy(f.payload[f.filled:], data)
	if f.filled < len(f.payload) {
		return kindPart, nil, nil
	}
	delete(a.frames, flow)
	a.bytes -= len(f.payload)
	return kind, f.payload, nil
}
