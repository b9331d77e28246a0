package progress

import (
	"encoding/binary"
	"slices"
	"time"
)

const (
	// A follower is Delayed from the first apply lag, and Behind from the second.
	lagDelayed = 500 * time.Millisecond
	lagBehind  = 3 * time.Second

	// A follower's deficit is the time by which it has missed half of its leader's pace, or from a lag of lagStale the
	// full pace. It is a symptom from deficitFrom. A replica that trails during a burst, or is catching up, has none.
	lagStale    = 5 * time.Second
	deficitFrom = 3 * time.Second
	deficitMax  = 5 * time.Second

	// lagResolution spaces a long backlog's marks by this fraction of the lag, so that their number stays small.
	lagResolution = 32
)

// Mark is the last log entry that a replica has applied. Leaders send theirs, because Raft hides a follower's lag from
// it. A mark overtakes waiting appends but travels as far as they do, so distance adds no lag.
type Mark struct{ Group, Index uint64 }

// Append encodes the mark as two varints.
func (m Mark) Append(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, m.Group), m.Index)
}

// DecodeMarks decodes a sequence of marks.
func DecodeMarks(b []byte) ([]Mark, error) {
	var marks []Mark
	for len(b) > 0 {
		group, n := binary.Uvarint(b)
		index, k := binary.Uvarint(b[max(n, 0):])
		if n <= 0 || k <= 0 {
			return nil, ErrMalformed
		}
		marks, b = append(marks, Mark{group, index}), b[n+k:]
	}
	return marks, nil
}

// Follower is a local replica that does not lead.
type Follower struct {
	Mark
	Joining bool // it has not caught up since it was opened or cut off, so its lag says nothing about the server
}

// lagMeter measures for how long a follower has lacked an entry that its leader has applied.
type lagMeter struct {
	pending []receivedMark // not applied yet, oldest first
	marked  time.Time
	lag     time.Duration
	deficit time.Duration
}

type receivedMark struct {
	index uint64
	at    time.Time
}

func (m *lagMeter) mark(now time.Time, index uint64) {
	m.marked = now
	// The index falls with a new leader, or when a group is reset.
	m.pending = slices.DeleteFunc(m.pending, func(p receivedMark) bool { return p.index > index })
	if n := len(m.pending); n == 0 || m.pending[n-1].index < index && now.Sub(m.pending[n-1].at) >= m.lag/lagResolution {
		m.pending = append(m.pending, receivedMark{index, now})
	}
}

func (m *lagMeter) observe(now time.Time, passed time.Duration, applied uint64) {
	m.pending = slices.DeleteFunc(m.pending, func(p receivedMark) bool { return p.index <= applied })
	before := m.lag
	m.lag = 0
	if len(m.pending) > 0 {
		m.lag = now.Sub(m.pending[0].at)
	}
	missed := min(m.lag-before, passed)
	if m.lag < lagStale {
		missed = 2*missed - passed
	}
	m.deficit = min(max(m.deficit+missed, 0), deficitMax)
}
