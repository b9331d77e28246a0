package stream

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Headers that the server adds to stored messages on their way out.
const (
	HdrStream       = "Nats-Stream"
	HdrSubject      = "Nats-Subject"
	HdrSequence     = "Nats-Sequence"
	HdrTimeStamp    = "Nats-Time-Stamp"
	HdrLastSequence = "Nats-Last-Sequence"
	HdrNumPending   = "Nats-Num-Pending"
	HdrMsgSize      = "Nats-Msg-Size"
)

// positionHeaders are the headers with which the server tells where a message is stored.
var positionHeaders = []string{HdrStream, HdrSubject, HdrSequence, HdrTimeStamp, HdrLastSequence, "Nats-Num-Pending"}

// AppendStored is like header.AppendOpen, for a stored message to which the caller will add positionHeaders. In a
// bucket, it omits any such headers that the publisher has set. Clients take an entry's key and revision from them, so
// a publisher could otherwise forge the value of another key. Other streams keep them, as on nats-server.
func AppendStored(b []byte, stream string, block []byte) []byte {
	if len(block) <= len(header.End) || !strings.HasPrefix(stream, "KV_") {
		return header.AppendOpen(b, block)
	}
	return header.AppendOmitting(b, block[:len(block)-len(header.End)], positionHeaders...)
}

// republisher makes the copies that a stream's republish configuration asks for. nil makes none.
type republisher struct {
	stream      string
	transform   *subject.Transform
	headersOnly bool
}

func newRepublisher(c *api.StreamConfig) (*republisher, error) {
	if c.Republish == nil {
		return nil, nil
	}
	t, err := subject.NewTransform(c.Republish.Source, c.Republish.Destination)
	if err != nil {
		return nil, err
	}
	return &republisher{stream: c.Name, transform: t, headersOnly: c.Republish.HeadersOnly}, nil
}

// make returns the republished copy of a message that was just stored. prior is the previous sequence on its subject.
func (p *republisher) make(m *storage.Message, prior uint64) *Republished {
	if p == nil {
		return nil
	}
	to, ok := p.transform.Apply(m.Subject, m.Seq)
	if !ok || len(to) > api.SubjectBytesMax {
		return nil
	}
	h := make([]byte, 0, len(m.Header)+len(m.Subject)+192)
	h = AppendStored(h, p.stream, m.Header)
	h = header.AppendLine(h, HdrStream, p.stream)
	h = header.AppendLine(h, HdrSubject, m.Subject)
	h = header.AppendUint(h, HdrSequence, m.Seq)
	h = header.AppendTime(h, HdrTimeStamp, m.Time)
	h = header.AppendUint(h, HdrLastSequence, prior)
	data := m.Data
	if p.headersOnly {
		h = header.AppendUint(h, HdrMsgSize, uint64(len(m.Data)))
		data = nil
	}
	return &Republished{Subject: to, Header: append(h, "\r\n"...), Data: data}
}

// transformer maps the subjects of messages on their way in. nil maps none.
type transformer struct{ transform *subject.Transform }

func newTransformer(c *api.StreamConfig) (*transformer, error) {
	t := c.SubjectTransform
	if t == nil || t.Source == "" && t.Destination == "" {
		return nil, nil
	}
	compiled, err := subject.NewTransform(t.Source, t.Destination)
	if err != nil {
		return nil, err
	}
	return &transformer{compiled}, nil
}

// apply maps the subject of the message that is to get the given sequence.
func (t *transformer) apply(subj string, seq uint64) string {
	if t == nil {
		return subj
	}
	if to, ok := t.transform.Apply(subj, seq); ok {
		return to
	}
	return subj
}
