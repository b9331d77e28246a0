package api

import "slices"

// MetadataRemovals set to "true" asks that a consumer also receive RemovalEvents. The consumer must be an ephemeral
// push consumer without filters or acknowledgements. For its other values, see FeedMode.
const MetadataRemovals = "cleat.removals"

// RemovalsDescription is the description of the status message (code 100) whose body is a RemovalEvents.
const RemovalsDescription = "Removals"

// RemovalEvents reports changes to a stream that have no revision of their own. An event is delivered before any
// message that was stored after it. It may arrive more than once, and a consumer that lags far behind misses some
// events.
type RemovalEvents struct {
	Removals []Removal `json:"removals,omitempty"`
	Erased   []Erased  `json:"erased,omitempty"`
}

// Removal is a purge, a message delete or a rollup.
type Removal struct {
	After uint64    `json:"after"` // the stream's last sequence at that moment
	Time  int64     `json:"time"`  // log time, in Unix nanoseconds
	Seqs  []SeqSpan `json:"seqs"`  // ascending
}

// Span returns the span that contains seq, if the removal has one.
func (r *Removal) Span(seq uint64) (SeqSpan, bool) {
	i, ok := slices.BinarySearchFunc(r.Seqs, seq, func(s SeqSpan, seq uint64) int {
		switch {
		case s.Last() < seq:
			return -1
		case s.First() > seq:
			return 1
		}
		return 0
	})
	if !ok {
		return SeqSpan{}, false
	}
	return r.Seqs[i], true
}

// SeqSpan is a run of consecutive sequences.
type SeqSpan [2]uint64

// AppendSeq adds a sequence to the last span if it continues that, and otherwise starts a new span.
func AppendSeq(spans []SeqSpan, seq uint64) []SeqSpan {
	if n := len(spans); n > 0 && spans[n-1].Last()+1 == seq {
		spans[n-1][1] = seq
		return spans
	}
	return append(spans, SeqSpan{seq, seq})
}

// First returns the lowest sequence of the span.
func (s SeqSpan) First() uint64 { return s[0] }

// Last returns the highest sequence of the span.
func (s SeqSpan) Last() uint64 { return s[1] }

// Erased is a revision of a bucket that the consumer skips, because its value was purged or has expired.
type Erased struct {
	Seq     uint64 `json:"seq"`
	Time    int64  `json:"time"`
	Subject string `json:"subject"`
}

// WantsRemovals reports whether the consumer receives RemovalEvents.
func (c *ConsumerConfig) WantsRemovals() bool { return c.Metadata[MetadataRemovals] == "true" }
