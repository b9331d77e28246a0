package dismiss

import (
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
)

const (
	// heldMax is the longest time that a request waits for a leader before it gets an error. Deadlines are enforced
	// periodically, so the error can be late.
	heldMax = forward.LeaderTimeout + forward.ReadRetryAfter + 250*time.Millisecond

	// replyWithin is the time allowed for sending the error of a request that does not wait.
	replyWithin = 100 * time.Millisecond
)

// kind classifies requests by what their failure means for the connection.
type kind uint8

const (
	diagnostic kind = iota // handled as usual, and the connection stays
	inspection             // refused without waiting, and the connection stays
	operation              // the connection is closed unless it has core subscriptions
	watching               // the connection is closed
)

// diagnosticRequests begin the subjects of the API requests that examine or repair a cluster. Deleting a consumer is
// among them, because its client no longer needs anything.
var diagnosticRequests = []string{
	"STREAM.NAMES", "STREAM.LIST", "STREAM.LEADER.", "STREAM.PEER.", "STREAM.CANCEL_MOVE.",
	"CONSUMER.NAMES.", "CONSUMER.LIST.", "CONSUMER.INFO.", "CONSUMER.LEADER.", "CONSUMER.PEER.", "CONSUMER.DELETE.",
	"ACCOUNT.", "SERVER.", "META.", "CLEAT.UPGRADE.", api.LayoutSubject, api.ReplicaMoveSubject,
}

// kindOf classifies a request that needs a leader.
func kindOf(c *broker.Client, subject string, body []byte) kind {
	request, isAPI := strings.CutPrefix(subject, api.Prefix)
	is := func(prefix string) bool { return isAPI && strings.HasPrefix(request, prefix) }
	switch a := c.Account(); {
	case a == a.Broker().System(), slices.ContainsFunc(diagnosticRequests, is):
		return diagnostic
	case (is("INFO") || is("STREAM.INFO.")) && c.IsTool(): // Applications open a bucket with these requests.
		return inspection
	case is("CONSUMER.CREATE.") && startsWatch(body):
		return watching
	}
	return operation
}

// startsWatch reports whether a request creates the consumer of a watch. Clients use similar consumers to list keys and
// to read a key's history, so those forms count only when they resume.
func startsWatch(body []byte) bool {
	var q api.ConsumerCreateRequest
	if api.DecodeLenient(body, &q) != nil || q.Config.AckPolicy != api.AckNone {
		return false
	}
	return q.Config.DeliverPolicy == api.DeliverByStartSequence || !q.Config.HeadersOnly && q.Config.DeliverPolicy != api.DeliverAll
}

// unserved sums up a client's requests to one stream during an outage.
type unserved struct {
	kind  kind // the highest
	first time.Time
	reply string // of the first one
}

// Refuses must be called before a request that needs the leader of cs is proposed, forwarded or queued. cs is nil for
// the meta group. If it returns true, the caller must reply "unavailable" instead of waiting for a leader, so that the
// client has the error before its connection closes. s may be nil.
func (s *Service) Refuses(m *broker.Msg, cs *cluster.Stream) bool {
	if s == nil || m.Client == nil || m.Reply == "" {
		return false
	}
	if d := s.drain.Load(); d != nil {
		s.noteRequester(d, m, cs)
	}
	o := s.outage.Load()
	if o == nil {
		m.Client.NoteRequest(time.Since(s.epoch))
		return false
	}
	var b bucket
	if cs != nil {
		b = bucketOf(cs)
	}
	now := time.Now()
	if o.since(b).IsZero() {
		if !o.affects(bucket{}, now) {
			m.Client.NoteRequest(time.Since(s.epoch)) // The stream may be about to lose its leader.
		}
		return false
	}
	if m.Client.Dismissible() == nil || !s.unservable(s.opts.Cluster.Progress(), cs) { // The outage may have ended since the last check.
		return false
	}
	k := kindOf(m.Client, m.Subject, m.Data)
	if k == diagnostic {
		return false
	}
	s.noteUnserved(m.Client, b, k, m.Reply)
	if o.affects(b, now) && (s.moves(m.Client, k, m.Reply) || k == inspection && !s.opts.KeepRequesters()) || s.urgent(o, m.Client, now) {
		return true
	}
	m.Client.NoteRequest(time.Since(s.epoch))
	return false
}

// routed is the broker.RequestObserver during an outage. It records the requests that never reach Refuses, because this
// server has no JetStream or does not know their stream or consumer.
func (s *Service) routed(c *broker.Client, subject, reply string, body []byte, delivered bool) {
	o := s.outage.Load()
	if o != nil && (o.total || !delivered) && (strings.HasPrefix(subject, api.Prefix) || strings.HasPrefix(subject, "$KV.")) {
		s.noteUnserved(c, bucket{}, kindOf(c, subject, body), reply)
	}
}

func (s *Service) noteUnserved(c *broker.Client, b bucket, k kind, reply string) {
	if k < operation {
		return
	}
	s.record(c, func(r *reliance) {
		if r.unserved[b].kind < k {
			r.unserved[b] = unserved{k, time.Now(), strings.Clone(reply)}
		}
	})
}

// moves reports whether an unserved request is a reason to close its connection.
func (s *Service) moves(c *broker.Client, k kind, reply string) bool {
	return k == watching || k == operation && !s.opts.KeepRequesters() && c.HasOnlyInboxes(reply)
}

// urgent reports whether a client's requests must not postpone the end of its connection: it is due already, or the
// client must reach another server before its session expires.
func (s *Service) urgent(o *outage, c *broker.Client, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.clients[c]
	return s.due[c] || r != nil && len(r.sessions) > 0 && now.Sub(o.began) >= 2*checkEvery
}

// InOutage reports whether other servers may serve requests that this one cannot. s may be nil.
func (s *Service) InOutage() bool { return s != nil && s.outage.Load() != nil }

// Troubled reports whether Refuses needs to know the stream of a request. s may be nil.
func (s *Service) Troubled() bool { return s.InOutage() || s != nil && s.drain.Load() != nil }
