package consumer

import (
	"bytes"
	"cmp"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// AckKind is the type of an acknowledgement.
type AckKind uint8

// The kinds of acknowledgements.
const (
	Acked    AckKind = iota + 1
	Naked            // redeliver after Delay
	Working          // in progress: restart the ack wait
	Finished         // terminated: do not redeliver, although it was not processed
	AckNext          // acknowledged, with a pull request in Next
)

// Ack is a parsed acknowledgement.
type Ack struct {
	Kind        AckKind
	Seq         uint64 // stream sequence
	ConsumerSeq uint64 // of the delivery that it answers
	Count       int    // deliveries up to that one
	Delay       time.Duration
	Reason      string
	Next        []byte // body of the pull request after +NXT
}

// ParseAck parses an acknowledgement from the subject and body of a message. It accepts both the nine-token subject
// that this server sends and the longer form with a domain.
func ParseAck(subject string, body []byte) (Ack, bool) {
	tokens := strings.Split(subject, ".")
	at := 5 // $JS.ACK.<stream>.<consumer>.<count>.<stream seq>...
	if len(tokens) >= 11 {
		at = 7
	}
	if len(tokens) <= at {
		return Ack{}, false
	}
	seq, err := strconv.ParseUint(tokens[at], 10, 64)
	if err != nil {
		return Ack{}, false
	}
	a := Ack{Kind: Acked, Seq: seq}
	if len(tokens) > at+1 {
		a.Count, _ = strconv.Atoi(tokens[at-1])
		a.ConsumerSeq, _ = strconv.ParseUint(tokens[at+1], 10, 64)
	}
	word, rest, _ := bytes.Cut(bytes.TrimSpace(body), []byte(" "))
	rest = bytes.TrimSpace(rest)
	switch {
	case len(word) == 0, string(word) == "+ACK", string(word) == "+OK":
	case string(word) == "-NAK":
		a.Kind, a.Delay = Naked, nakDelay(rest)
	case string(word) == "+WPI":
		a.Kind = Working
	case string(word) == "+TERM":
		a.Kind, a.Reason = Finished, string(rest)
	case bytes.HasPrefix(word, []byte("+NXT")):
		a.Kind = AckNext
		a.Next = bytes.TrimSpace(bytes.TrimSpace(body)[len("+NXT"):])
	default:
		return Ack{}, false
	}
	return a, true
}

// nakDelay reads what follows -NAK: {"delay":ns}, a Go duration, or nothing.
func nakDelay(b []byte) time.Duration {
	if len(b) == 0 {
		return 0
	}
	if b[0] == '{' {
		var v struct {
			Delay time.Duration `json:"delay"`
		}
		if json.Unmarshal(b, &v) != nil {
			return 0
		}
		return min(max(v.Delay, 0), api.DurationMax)
	}
	d, err := time.ParseDuration(string(b))
	if err != nil {
		return 0
	}
	return min(max(d, 0), api.DurationMax)
}

// Acknowledge applies a client's acknowledgement. It reports whether the consumer must be scheduled to run again.
func (c *Consumer) Acknowledge(a Ack, t *Turn) (wake bool) {
	full, expiry := c.acks.Full(), c.expiry()
	c.lastAsked = t.Now
	advisory := Advisory{
		StreamSeq: a.Seq, Reason: a.Reason,
		ConsumerSeq: cmp.Or(a.ConsumerSeq, c.acks.consumerSeq(a.Seq)), Count: cmp.Or(a.Count, c.acks.Count(a.Seq)),
	}
	switch a.Kind {
	case Acked, AckNext:
		c.acks.Ack(a.Seq, t.Now)
	case Naked:
		// Sweep before the delay is set, so that a message that becomes due now stays outstanding until a client asks
		// for it, as in nats-server.
		c.sweep(t)
		if c.acks.Delay(a.Seq, t.Now+int64(a.Delay)) {
			advisory.Kind = AdvisoryNak
			t.advise(advisory)
		}
		return true
	case Working:
		c.acks.Progress(a.Seq, t.Now)
	case Finished:
		if c.acks.Terminate(a.Seq, t.Now) {
			advisory.Kind = AdvisoryTerminated
			t.advise(advisory)
		}
	}
	return full && !c.acks.Full() || c.expiry() < expiry
}

// Sample returns the sampling percentage for an acknowledgement, and the time of its message's last delivery.
func (c *Consumer) Sample(a *Ack) (delivered int64, rate int) {
	if c.cfg.SampleFrequency == "" || c.cfg.AckPolicy != api.AckExplicit || a.Kind != Acked && a.Kind != AckNext {
		return 0, 0
	}
	u, ok := c.acks.pending.Get(a.Seq)
	if !ok {
		return 0, 0
	}
	rate, _ = strconv.Atoi(strings.TrimSuffix(c.cfg.SampleFrequency, "%")) // It was validated.
	return u.due - c.acks.rule.due(0, u.count), rate
}

// Sent holds the metadata in the reply subject of a delivered message.
type Sent struct {
	Count     uint64 // deliveries of the message so far, with this one
	StreamSeq uint64
	Seq       uint64 // of the consumer's deliveries
	Time      int64  // when the message was stored (Unix nanoseconds)
	Pending   uint64 // messages to come
}

// ParseSent reads the reply subject of a delivered message, in both forms that servers send.
func ParseSent(reply string) (s Sent, ok bool) {
	tokens := strings.Split(reply, ".")
	if len(tokens) < 9 || tokens[0] != "$JS" || tokens[1] != "ACK" {
		return s, false
	}
	tokens = tokens[2:]
	if len(tokens) >= 9 { // A domain and an account come first.
		tokens = tokens[2:]
	}
	var at uint64
	for i, n := range []*uint64{&s.Count, &s.StreamSeq, &s.Seq, &at, &s.Pending} {
		v, err := strconv.ParseUint(tokens[i+2], 10, 64)
		if err != nil {
			return s, false
		}
		*n = v
	}
	s.Time = int64(at)
	return s, s.StreamSeq > 0 && s.Seq > 0
}
