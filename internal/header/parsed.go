package header

import "bytes"

// The headers that the server acts on in a published message.
const (
	MsgID              = "Nats-Msg-Id"
	ExpectedStream     = "Nats-Expected-Stream"
	ExpectedSeq        = "Nats-Expected-Last-Sequence"
	ExpectedSubjectSeq = "Nats-Expected-Last-Subject-Sequence"
	ExpectedSubject    = "Nats-Expected-Last-Subject-Sequence-Subject"
	ExpectedMsgID      = "Nats-Expected-Last-Msg-Id"
	Rollup             = "Nats-Rollup"
	TTL                = "Nats-TTL"
	Incr               = "Nats-Incr"
	StreamSource       = "Nats-Stream-Source"
	Operation          = "KV-Operation"
	MarkerReason       = "Nats-Marker-Reason"
	Lease              = "Cleat-Lease"
	Session            = "Cleat-Session"

	BatchID       = "Nats-Batch-Id"
	BatchSequence = "Nats-Batch-Sequence"
	BatchCommit   = "Nats-Batch-Commit"

	Schedule         = "Nats-Schedule" // also the prefix of the other schedule headers
	ScheduleTarget   = "Nats-Schedule-Target"
	ScheduleSource   = "Nats-Schedule-Source"
	ScheduleTTL      = "Nats-Schedule-TTL"
	ScheduleRollup   = "Nats-Schedule-Rollup"
	ScheduleTimeZone = "Nats-Schedule-Time-Zone"
	ScheduleNext     = "Nats-Schedule-Next"
	Scheduler        = "Nats-Scheduler"
)

// Parsed holds the values of the headers that the server acts on. Admission and the state machine both parse the same
// bytes into it, so authorization and execution cannot disagree.
//
// Each byte slice is the first non-empty value of the corresponding header, or nil. It aliases the block.
type Parsed struct {
	MsgID, ExpectedStream, ExpectedSeq, ExpectedSubjectSeq, ExpectedSubject, ExpectedMsgID []byte
	Rollup, TTL, Incr, StreamSource, BatchID, Schedule                                     []byte

	Marker Marker // as MarkerOf returns it

	Leased    bool // the block has a Lease or Session header
	Schedules bool // the block has a header that creates or cancels a schedule
}

// Parse fills p, which must be zero, from a block. Only the block of a delete marker needs more than one pass.
func (p *Parsed) Parse(block []byte) {
	marks := false
	for name, value, rest, ok := next(block); ok; name, value, rest, ok = next(rest) {
		var field *[]byte
		switch string(name) {
		case MsgID:
			field = &p.MsgID
		case ExpectedStream:
			field = &p.ExpectedStream
		case ExpectedSeq:
			field = &p.ExpectedSeq
		case ExpectedSubjectSeq:
			field = &p.ExpectedSubjectSeq
		case ExpectedSubject:
			field = &p.ExpectedSubject
		case ExpectedMsgID:
			field = &p.ExpectedMsgID
		case Rollup:
			field = &p.Rollup
		case TTL:
			field = &p.TTL
		case Incr:
			field = &p.Incr
		case StreamSource:
			field = &p.StreamSource
		case BatchID:
			field = &p.BatchID
		case Schedule:
			field, p.Schedules = &p.Schedule, true
		case Operation, MarkerReason:
			marks = true
		case Lease, Session:
			p.Leased = true
		default:
			p.Schedules = p.Schedules || bytes.HasPrefix(name, []byte(Schedule))
		}
		if field != nil && *field == nil {
			*field = value
		}
	}
	if marks {
		p.Marker = MarkerOf(block)
	}
}

// RollsUpAll reports whether the message replaces all messages of the stream.
func (p *Parsed) RollsUpAll() bool { return bytes.EqualFold(p.Rollup, []byte("all")) }

// Marker says whether a message in a bucket is a value or a delete marker.
type Marker uint8

const (
	Value  Marker = iota
	Delete        // older revisions remain
	Purge         // older revisions are gone, or the key has expired

	// Unknown is a message with a MarkerReason that clients do not recognize. Clients read it as a value, but the state
	// machine treats it as a marker, and must continue to so that replicas of different releases agree.
	Unknown
)

// MarkerOf classifies a message by its header block.
func MarkerOf(block []byte) Marker {
	if len(block) == 0 {
		return Value
	}
	return Classify(string(Get(block, Operation)), string(Get(block, MarkerReason)))
}

// Classify returns the kind of marker that the values of the Operation and MarkerReason headers describe. As in the
// official clients, the operation takes precedence.
func Classify(operation, reason string) Marker {
	switch {
	case operation == "DEL", operation == "" && reason == "Remove":
		return Delete
	case operation == "PURGE", operation == "" && (reason == "MaxAge" || reason == "Purge"):
		return Purge
	case reason != "":
		return Unknown
	}
	return Value
}

// IsExpiryMarker reports whether a message is the marker that a server writes after a key's value has expired.
func IsExpiryMarker(block []byte) bool { return string(Get(block, MarkerReason)) == "MaxAge" }

// WithOperation adds to an expiry marker the operation that it stands for, because several clients read no other header,
// and would take it for a value. It returns any other block unchanged.
func WithOperation(stored []byte) []byte {
	if !IsExpiryMarker(stored) || len(Get(stored, Operation)) > 0 {
		return stored
	}
	return Set(stored, Operation, "PURGE")
}

// IsMarker reports whether the state machine treats a message as a marker.
func IsMarker(block []byte) bool { return MarkerOf(block) != Value }
