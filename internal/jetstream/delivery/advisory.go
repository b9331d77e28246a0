package delivery

import (
	"math/rand/v2"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// consumerAdvisory is the body of an advisory about a consumer. Fields that do not apply are omitted.
type consumerAdvisory struct {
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

// advisoryNames maps the state machine's events to their subject token and advisory type.
var advisoryNames = map[consumer.AdvisoryKind][2]string{
	consumer.AdvisoryMaxDeliver: {"MAX_DELIVERIES", "max_deliver"},
	consumer.AdvisoryNak:        {"MSG_NAKED", "nak"},
	consumer.AdvisoryTerminated: {"MSG_TERMINATED", "terminated"},
	consumer.AdvisoryPinned:     {"PINNED", "consumer_group_pinned"},
	consumer.AdvisoryUnpinned:   {"UNPINNED", "consumer_group_unpinned"},
	consumer.AdvisoryResumed:    {"PAUSE", "consumer_pause"},
}

// advise publishes an advisory that the consumer's state machine has reported.
func (s *Set) advise(out *broker.Batch, name string, a *consumer.Advisory) {
	names := advisoryNames[a.Kind]
	n := &consumerAdvisory{
		Consumer:    name,
		ConsumerSeq: a.ConsumerSeq, StreamSeq: a.StreamSeq, Deliveries: a.Count, Reason: a.Reason,
		Group: a.Group, PinnedID: a.PinID,
	}
	if a.Kind == consumer.AdvisoryResumed {
		n.Paused, n.PauseUntil = new(bool), a.PausedUntil
	}
	s.publishAdvisory(out, names[0], names[1], n)
}

// sample is the metric event for one sampled acknowledgement.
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

// sample returns the event for an acknowledgement, or nil if it is not sampled or there is no subscriber. c.mu is held.
func (c *Consumer) sample(a *consumer.Ack, reply string, now int64) *sample {
	delivered, rate := c.machine.Sample(a)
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

// adviseAction reports that a consumer was created or deleted.
func (s *Set) adviseAction(name, token, action string) {
	s.publishAdvisory(nil, token, "consumer_action", &consumerAdvisory{Consumer: name, Action: action})
}

// adviseCreated publishes the advisory for a new consumer, and also a pause advisory if the consumer starts paused.
func (s *Set) adviseCreated(cfg *api.ConsumerConfig) {
	s.adviseAction(cfg.Name, "CREATED", "create")
	if until := cfg.PauseUntil; until != nil && api.Nanos(*until) > s.sched.clock.now() {
		s.advisePause(cfg.Name, until)
	}
}

// advisePause reports that a consumer was paused or resumed.
func (s *Set) advisePause(name string, until *time.Time) {
	paused := until != nil
	s.publishAdvisory(nil, "PAUSE", "consumer_pause", &consumerAdvisory{Consumer: name, Paused: &paused, PauseUntil: until})
}

func (s *Set) publishAdvisory(out *broker.Batch, token, kind string, a *consumerAdvisory) {
	subject := advisory.Prefix + "CONSUMER." + token + "." + s.group.Name() + "." + a.Consumer
	if s.account.Interest(subject, "") {
		a.Event, a.Stream, a.Domain = advisory.New(kind), s.group.Name(), s.svc.opts.Domain
		s.svc.opts.Advisories.Publish(out, s.account, subject, a)
	}
}
