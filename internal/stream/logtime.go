package stream

import (
	"encoding/binary"
	"fmt"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// auxLogTime holds a LogTime: | at varint | offset varint |.
const auxLogTime = "log-time"

// LogTime is the replicated relation between the wall clock and the stream's log time, with which commands are
// timestamped. Log time never goes back, so it stays ahead of a wall clock that ran fast and was then corrected. A new
// leader adds Offset to its wall clock, and so continues where the previous leader stopped.
type LogTime struct {
	At     int64 // log time when the offset was recorded, in Unix nanoseconds
	Offset int64 // log time minus wall time, never negative
}

// EncodeLogTime returns the command that records the offset of log time from wall time. The first such command also
// changes how writes are applied: from then on, a write first removes the expired keys that it depends on (see
// expireForWrite). All replicas must do the same, so it may be proposed only when all servers understand
// format 7.
func EncodeLogTime(offset int64) []byte {
	return binary.AppendUvarint([]byte{byte(KindLogTime)}, uint64(max(offset, 0)))
}

// LogTime returns the recorded offset between the stream's log time and the wall clock, or nil if none was recorded
// yet. Any goroutine may call it.
func (s *Stream) LogTime() *LogTime { return s.logTime.Load() }

func (a *apply) applyLogTime(body []byte, _ *Result) error {
	d := fields.Reader{B: body}
	offset := int64(d.Uvarint())
	if d.Bad || len(d.B) > 0 || offset < 0 {
		return errCommand
	}
	a.logTime = &LogTime{At: a.now(), Offset: offset}
	a.tx.SetAux(auxLogTime, binary.AppendVarint(binary.AppendVarint(nil, a.logTime.At), offset))
	return nil
}

func loadLogTime(r storage.Reader) (*LogTime, error) {
	b, ok := r.Aux(auxLogTime)
	if !ok {
		return nil, nil
	}
	if at, n := binary.Varint(b); n > 0 {
		if offset, k := binary.Varint(b[n:]); k > 0 {
			return &LogTime{At: at, Offset: offset}, nil
		}
	}
	return nil, fmt.Errorf("stream: malformed log time record %x", b)
}
