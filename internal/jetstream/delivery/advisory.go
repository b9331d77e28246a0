package delivery

import (
	"math/rand/v2"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// notice is the body of an advisory about a consumer; members that do not apply are left out.
type notice struct {
	advisory.Event
	Stream      string     `json:"stream"`
	Consumer    string     `json:"consumer"`
	Action      string     `json:"action,omitempty"`
	ConsumerSeq uint64     `json:"consumer_seq,omitempty"`
	StreamSeq   uint64     `json:"stream_seq,omitempty"`
	FirstSeq    uint64     `json:"first_seq,omitempty"`
	LastSeq     uint64     `json:"last_seq,omitempty"`
	Deliveries  int        `json:"deliveries,omitempty"`
	Reason      string     `json:"reason,omitempty"`
	Group       string     `json:"group,omitempty"`
	PinnedID    string     `json:"pinned_id,omitempty"`
	Paused      *bool      `json:"paused,omitempty"`
	PauseUntil  *time.Time `json:"pause_until,omitempty"`
	Domain      string     `json:"domain,omitempty"`
}

// advisoryNames are the subject token and the type of what a machine reports.
var advisoryNames = map[consumer.AdvisoryKind][2]string{
	consumer.AdvisoryMaxDeliver: {"MAX_DELIVERIES", "max_deliver"},
	consumer.AdvisoryNak:        {"MSG_NAKED", "nak"},
	consumer.AdvisoryTerminated: {"MSG_TERMINATED", "terminated"},
	consumer.AdvisoryPinned:     {"PINNED", "consumer_group_pinned"},
	consumer.AdvisoryUnpinned:   {"UNPINNED", "consumer_group_unpinned"},
	consumer.AdvisoryResumed:    {"PAUSE", "consumer_pause"},
}

// advise publishes an event that a machine reported.
func (s *Set) advise(out *broker.Batch, name string, a *consumer.Advisory) {
	names := advisoryNames[a.Kind]
	n := &notice{
		Consumer:    name,
		ConsumerSeq: a.ConsumerSeq, StreamSeq: a.StreamSeq, Deliveries: a.Count, Reason: a.Reason,
		Group: a.Group, PinnedID: a.PinID,
	}
	if a.Kind == consumer.AdvisoryResumed {
		n.Paused, n.PauseUntil = new(bool), a.PausedUntil
	}
	s.publishAdvisory(out, names[0], names[1], n)
}

// sample is an acknowledgement that somebody wants to hear of.
type sample struct {
	advisory.Event
	Stream      string `json:"stream"`
	Consumer    string `json:"consumer"`
	ConsumerSeq uint64 `json:"consumer_seq"`
	StreamSeq   uint64 `json:"stream_seq"`
	Delay       int64  `json:"ack_time"` // since the message was delivered, in nanoseconds
	Deliveries  uint64 `json:"deliveries"`
	Domain      string `json:"domain,omitempty"`
}

// sample tells how long a message took to be acknowledged, if the consumer's configuration asks for it and the lot falls on this one. It is
// nil otherwise, as it is where nobody listens. The caller holds the lock.
func (c *Consumer) sample(a *consumer.Ack, reply string, now int64) *sample {
	delivered, rate := consumer.SampleOf(c.machine, a)
	if rate == 0 || rand.IntN(100) >= rate || !c.set.account.Interest(c.sampleSubject(), "") {
		return nil
	}
	sent, _ := consumer.ParseSent(reply)
	return &sample{
		Event: advisory.NewMetric("consumer_ack"), Stream: c.set.group.Name(), Consumer: c.name, ConsumerSeq: sent.Seq, StreamSeq: a.Seq,
		Delay: max(0, now-delivered), Deliveries: sent.Count, Domain: c.set.svc.opts.Domain,
	}
}

func (c *Consumer) sampleSubject() string {
	return "$JS.EVENT.METRIC.CONSUMER.ACK." + c.set.group.Name() + "." + c.name
}

// adviseAction tells that a consumer was created or deleted.
func (s *Set) adviseAction(name, token, action string) {
	s.publishAdvisory(nil, token, "consumer_action", &notice{Consumer: name, Action: action})
}

// adviseCreated reports a new consumer, and its pause if it starts with one.
func (s *Set) adviseCreated(cfg *api.ConsumerConfig) {
	s.adviseAction(cfg.Name, "CREATED", "create")
	if until := cfg.PauseUntil; until != nil && api.Nanos(*until) > s.sched.clock.now() {
		s.advisePause(cfg.Name, until)
	}
}

// advisePause tells that a consumer was paused, or resumed.
func (s *Set) advisePause(name string, until *time.Time) {
	paused := until != nil
	s.publishAdvisory(nil, "PAUSE", "consumer_pause", &notice{Consumer: name, Paused: &paused, PauseUntil: until})
}

func (s *Set) publishAdvisory(out *broker.Batch, token, kind string, a *notice) {
	subject := advisory.Prefix + "CONSUMER." + token + "." + s.group.Name() + "." + a.Consumer
	if s.account.Interest(subject, "") {
		a.Event, a.Stream, a.Domain = advisory.New(kind), s.group.Name(), s.svc.opts.Domain
		s.svc.opts.Advisories.Publish(out, s.account, subject, a)
	}
}
