package stream

import (
	"strings"

	"github.com/cleatkv/cleat/internal/header"
)

// ScanCopies is CopiedElsewhere for all sources in one pass. It calls fn, oldest first, for each message at or after
// from that is marked as a copy. It returns the sequence at which a later scan continues.
func (s *Stream) ScanCopies(from uint64, fn func(key string, seq uint64)) (next uint64, err error) {
	for last := s.engine.State().LastSeq; from <= last; {
		m, ok, err := s.NextOf(nil, from)
		if !ok {
			return from, err
		}
		from = m.Seq + 1
		var h header.Parsed
		h.Parse(m.Header)
		value := string(h.StreamSource)
		if parts := strings.SplitN(value, " ", 5); len(parts) >= 4 {
			key := parts[0] + " " + parts[2] + " " + parts[3]
			if seq, ok := sequenceOfCopy(value, key); ok {
				fn(key, seq)
			}
		}
	}
	return from, nil
}
