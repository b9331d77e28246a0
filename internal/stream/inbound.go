package stream

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// Header is the header of a message that is about to be proposed. It is parsed by the code that the state machine
// uses, from the bytes that the state machine gets, so authorization and execution cannot disagree.
type Header struct {
	Block []byte // the canonical block, which is to be proposed; nil if the message has none
	header.Parsed

	Schedule *ScheduleHeader // nil unless a header is about schedules
}

// ScheduleHeader holds the headers that create or cancel a schedule.
type ScheduleHeader struct {
	Pattern, Target, Source, TTL, Rollup string
	Next, Scheduler                      string
}

// ParseHeader parses a header block as a client sent it. The result may alias the block.
func ParseHeader(block []byte) (h Header) {
	h.Block = header.Canonical(block)
	h.Parse(h.Block)
	if h.Schedules {
		get := func(name string) string { return string(header.Get(h.Block, name)) }
		h.Schedule = &ScheduleHeader{
			Pattern: string(h.Parsed.Schedule), Target: get(header.ScheduleTarget), Source: get(header.ScheduleSource),
			TTL: get(header.ScheduleTTL), Rollup: get(header.ScheduleRollup), Next: get(header.ScheduleNext), Scheduler: get(header.Scheduler),
		}
	}
	return h
}

// Limits on the sequence and time of a message that is restored or copied from another stream. They leave room for
// later sequence numbers and for the longest TTL, so that neither overflows.
const (
	SeqMax  = 1<<62 + 1<<61
	timeMax = math.MaxInt64 - int64(api.DurationMax+365*24*time.Hour)

	payloadBytesMax = 64 << 20 // the largest max_payload
)

// Check validates the sequence, time, subject and size of each message that the command restores from a backup or
// copies from another stream. Unlike a client's publish, such a message has not passed the protocol parser.
func (p *Proposal) Check(cfg *api.StreamConfig) *api.Error {
	kind := p.Kind()
	if kinds[kind].imported == nil {
		return nil
	}
	all, err := kinds[kind].imported(p.Encoded[1:])
	if err != nil {
		return api.ErrStoreFailed.With(err)
	}
	for _, m := range all {
		if problem := m.problem(cfg, kind == KindRestored || kind == KindRestoredExact); problem != "" {
			return api.ErrStoreFailed.With(fmt.Sprintf("message %d: %s", m.seq, problem))
		}
	}
	return nil
}

// problem returns why the message cannot be stored, or "".
func (m *mirroredParts) problem(cfg *api.StreamConfig, restored bool) string {
	switch {
	case m.seq > SeqMax:
		return fmt.Sprintf("its sequence is larger than %d", uint64(SeqMax))
	case m.time > timeMax:
		return "its time is after " + time.Unix(0, timeMax).UTC().Format(time.DateOnly)
	case len(m.subject) > api.SubjectBytesMax:
		return fmt.Sprintf("its subject is longer than %d bytes", api.SubjectBytesMax)
	case strings.ContainsAny(string(m.subject), " \t\r\n"): // It would end the subject in a protocol line.
		return fmt.Sprintf("its subject %.100q contains white space", m.subject)
	case cfg.AllowMsgCounter && len(m.data) > 2*headerBytesMax: // Each increment would parse the number.
		return "it is too large for a counter"
	case !restored:
		return ""
	case len(m.header) > 2*headerBytesMax, len(m.header)+len(m.data) > payloadBytesMax: // The server adds to a header.
		return fmt.Sprintf("it is too large (%d bytes of headers, %d bytes of data)", len(m.header), len(m.data))
	}
	s := ParseHeader(m.header).Schedule
	if cfg.AllowMsgSchedules && s != nil && s.Pattern != "" && !subject.ValidLiteral(s.Target) {
		return fmt.Sprintf("the target %.100q of its schedule is not a valid subject", s.Target)
	}
	return ""
}
