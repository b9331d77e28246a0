package ingest

import (
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/schedule"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// incrementDigitsMax bounds the digits of a Nats-Incr header. One huge increment would make every later increment of
// that counter parse and store an equally long number.
const incrementDigitsMax = 1024

// errMarkerUnknown refuses a write with an unknown marker reason. Gets would return such an entry as a value, while
// ranges and leases would treat it as deleted.
var errMarkerUnknown = api.ErrKeysRequest.With(header.MarkerReason + " must be MaxAge, Purge or Remove, and a put cannot have it")

// admit parses a message that was published to the stream, and checks its headers against the stream's configuration
// and the sender's permissions. It returns the message in the form that is proposed to Raft, and its parsed header.
// Single messages, batch messages and traced messages all go through admit. Quotas are checked later, in
// cluster.Stream.Publish, so that they also apply to messages that the server generates.
func (g *Handler) admit(m *broker.Msg, cfg *api.StreamConfig) (_ *broker.Msg, h stream.Header, refused *api.Error) {
	h = stream.ParseHeader(m.Header)
	m = withHeader(m, h.Block)
	name, refused := g.storedName(m.Subject)
	extended := g.bucket && header.HasExtension(h.Block)
	if refused == nil && (extended || cfg.Audits()) {
		m = g.attribute(m, cfg)
	}
	if refused == nil && g.bucket {
		m, refused = g.leases.admit(g, m, name, extended)
	}
	if refused == nil && len(h.Block) > 0 && cfg.Audits() { // Must follow the removal of forged headers.
		refused = checkReadable(m.Header, len(m.Data))
	}
	if !same(m.Header, h.Block) {
		h = stream.ParseHeader(m.Header) // The checks below must see the same bytes as the state machine.
	}
	if refused == nil && g.bucket && h.Marker == header.Unknown {
		refused = errMarkerUnknown
	}
	if refused == nil && len(h.Incr) > incrementDigitsMax {
		refused = api.ErrCounterIncrementInvalid
	}
	if refused == nil && (len(h.Rollup) > 0 || h.Schedule != nil) {
		by := g.opts.Server.SenderOf(m)
		refused = g.checkSchedule(&by, m.Subject, &h, cfg)
		if s := h.Schedule; s != nil && s.Pattern != "" && len(h.Rollup) == 0 { // A schedule replaces the one before it.
			h = stream.ParseHeader(header.Add(h.Block, header.Rollup, "sub"))
		}
		if refused == nil && len(h.Rollup) > 0 {
			refused = checkRollup(&by, m.Subject, name, h.RollsUpAll(), cfg)
		}
	}
	return withHeader(m, h.Block), h, refused
}

// withHeader returns m with the given header block. It copies m if the block differs, so that other subscribers receive
// the original.
func withHeader(m *broker.Msg, block []byte) *broker.Msg {
	if same(m.Header, block) {
		return m
	}
	own := *m
	own.Header = block
	return &own
}

func same(a, b []byte) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// storedName returns the subject under which the stream stores a message.
func (g *Handler) storedName(subj string) (string, *api.Error) {
	name := subj
	if t := g.transform.Load(); t != nil {
		if to, ok := t.Apply(subj, 0); ok {
			name = to
		}
		if subject.HasEmptyToken(name) {
			return "", api.ErrStoreFailed.With("the stream's subject transform produces an empty token for " + subj)
		}
	}
	if len(name) > api.SubjectBytesMax {
		return "", api.ErrStoreFailed.With(fmt.Sprintf("the stored subject would be longer than %d bytes", api.SubjectBytesMax))
	}
	return name, nil
}

// checkRollup refuses a rollup that would remove messages on subjects that the sender may not publish to. sent is the
// subject that the message was published to, and name is the subject under which it is stored.
func checkRollup(by *authz.Sender, sent, name string, all bool, cfg *api.StreamConfig) *api.Error {
	var removes []string
	switch {
	case !cfg.AllowRollup: // The stream refuses it.
	case all, name != sent && subject.HasWildcard(name):
		removes = cfg.Subjects
	case subject.HasWildcard(name):
		removes = []string{name}
	}
	for _, s := range removes {
		if !by.CanPublish(s) {
			return api.ErrRollupFailed.With(fmt.Sprintf("rollup not permitted: it needs permission to publish to all of %q", s))
		}
	}
	return nil
}

// checkSchedule validates the headers that create or cancel a message schedule. Scheduled messages are later published
// without permission checks, so the sender must now have permission for every subject that the schedule writes or
// reads.
func (g *Handler) checkSchedule(by *authz.Sender, subj string, h *stream.Header, cfg *api.StreamConfig) *api.Error {
	s := h.Schedule
	if s == nil {
		return nil
	}
	if s.Next != "" || s.Scheduler != "" {
		if s.Next != stream.SchedulePurge || s.Scheduler == subj || !subject.ValidLiteral(s.Scheduler) || cfg.AllowMsgSchedules && !by.CanPublish(s.Scheduler) {
			return api.ErrSchedulerInvalid
		}
	}
	switch {
	case !cfg.AllowMsgSchedules && s.Pattern+s.Next != "":
		return api.ErrSchedulesDisabled
	case s.Pattern == "":
		return nil
	}
	stored := func(subj string) bool {
		return subject.ValidLiteral(subj) && slices.ContainsFunc(cfg.Subjects, func(s string) bool { return subject.Match(s, subj) })
	}
	refused := schedule.Validate(h.Block)
	target, unstorable := g.storedName(s.Target)
	switch {
	case refused != nil:
		return refused
	case s.TTL != "" && !stream.ValidTTL(s.TTL):
		return api.ErrScheduleTTLInvalid
	case s.TTL != "" && !cfg.AllowMsgTTL:
		return api.ErrTTLDisabled
	case s.Rollup != "" && s.Rollup != "sub", len(h.Rollup) > 0 && string(h.Rollup) != "sub":
		return api.ErrScheduleRollupInvalid
	case s.Target == subj || !stored(s.Target) || unstorable != nil || !by.CanPublish(s.Target):
		return api.ErrScheduleTargetInvalid
	case s.Source != "" && (s.Source == s.Target || s.Source == subj || !stored(s.Source) || !by.MayRead(&api.StreamSource{Name: cfg.Name}, s.Source)):
		return api.ErrScheduleSourceInvalid
	case s.Rollup != "":
		return checkRollup(by, s.Target, target, false, cfg)
	}
	return nil
}
