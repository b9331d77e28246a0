package api

// HeaderBatchPart marks a message of an atomic batch that carries only part of a value. It replaces Nats-Batch-Sequence
// and holds "SEQUENCE OFFSET SIZE": the write's number in the batch, the offset of the part, and the size of the whole
// value. A server that does not know the header rejects the message, so it never stores a part as a value.
const HeaderBatchPart = "Cleat-Batch-Part"

// Errors of batch members that are sent in parts.
var (
	ErrBatchPartInvalid = define(20033, 400, "invalid batch part: {reason}")
)

// Conditions in a bucket's atomic batch. All are values of standard headers that no other server can match, so an older
// server refuses the batch instead of ignoring the condition (ADR 61).
const (
	// Absent, as Nats-Expected-Last-Subject-Sequence, requires that a key has no value: it is new, deleted or expired.
	Absent = "absent"
	// NoPutsAfter, followed by a revision, is the condition of a check whose subject is a filter. No matching key may have
	// a value from a later revision, except the keys of leases, sessions and locks. If too many matching entries are
	// later, the check fails whatever they are, and the client repeats it with a newer revision.
	NoPutsAfter = "no-puts-after:"
	// CheckOnly, as Nats-Expected-Stream, marks a message that is not stored. Stream names cannot contain a dot.
	CheckOnly = "cleat.check"
)

// ErrConditionInvalid refuses a malformed check or condition.
var ErrConditionInvalid = define(20071, 400, "invalid condition: {reason}")
