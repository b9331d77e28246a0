package mirror

import (
	"encoding/json"
	"errors"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// original is what a copier reads: the replica of the origin on its server, or else one on another.
type original interface {
	// page gives the messages that match the filters, from a sequence on, as many as a page holds.
	// There are no others up to through, which is at least the sequence before from.
	page(filters []string, from uint64) (msgs []storage.Message, through uint64, err error)
	seqAtTime(t time.Time) (uint64, error)
	// idle is how long to wait after an empty page.
	idle() time.Duration
	// settled says that the copy holds everything up to a sequence.
	settled(through uint64)
}

// A page ends with the message that reaches one of these.
const (
	pageMsgsMax  = 256
	pageBytesMax = 1 << 20
)

// nearOrigin is a replica here, which wakes the copier.
type nearOrigin struct{ *stream.Stream }

func (o nearOrigin) page(filters []string, from uint64) (msgs []storage.Message, through uint64, err error) {
	last := o.State().LastSeq // Before the look: what comes later is for the next page.
	for size := 0; len(msgs) < pageMsgsMax && size < pageBytesMax; {
		m, ok, err := o.NextOf(filters, from)
		if err != nil {
			return nil, 0, err
		}
		if !ok {
			return msgs, max(last, from-1), nil
		}
		msgs = append(msgs, m)
		size += len(m.Header) + len(m.Data)
		from = m.Seq + 1
	}
	return msgs, from - 1, nil
}

func (o nearOrigin) seqAtTime(t time.Time) (uint64, error) { return o.SeqAtTime(t) }
func (o nearOrigin) idle() time.Duration                   { return copyHeartbeat }
func (o nearOrigin) settled(uint64)                        {}

// farOrigin is a stream without a replica here: the pages come from a server that has one, which
// waits a moment for there to be something to send.
type farOrigin struct {
	svc     *Service
	stream  *cluster.Stream
	done    chan struct{} // of the copier
	pending atomic.Uint64 // messages behind the newest page, as of then
}

var errOriginSilent = errors.New("no server with a replica of the origin answers")

// PageWait is how long a server waits for there to be a page, and pageFor how long it is waited for.
const (
	PageWait = 500 * time.Millisecond
	pageFor  = 5 * time.Second
)

// PageRequest asks for a page of a stream or, with a time, for the sequence at that time.
type PageRequest struct {
	Group   uint64     `json:"group"` // another one of the same name is another stream
	Filters []string   `json:"filters,omitempty"`
	From    uint64     `json:"from,omitempty"`
	Time    *time.Time `json:"time,omitempty"`
}

// PageResponse is the answer.
type PageResponse struct {
	Messages []*api.StoredMessage `json:"messages,omitempty"`
	Through  uint64               `json:"through"` // or the sequence at that time
	Pending  uint64               `json:"pending"`
}

func (o *farOrigin) page(filters []string, from uint64) ([]storage.Message, uint64, error) {
	r, err := o.ask(&PageRequest{Filters: filters, From: from})
	if err != nil {
		return nil, 0, err
	}
	o.pending.Store(r.Pending)
	var msgs []storage.Message
	for _, m := range r.Messages {
		msgs = append(msgs, storage.Message{Seq: m.Seq, Time: m.Time.UnixNano(), Subject: m.Subject, Header: m.Header, Data: m.Data})
	}
	return msgs, r.Through, nil
}

func (o *farOrigin) seqAtTime(t time.Time) (uint64, error) {
	r, err := o.ask(&PageRequest{Time: &t})
	return r.Through, err
}

func (o *farOrigin) idle() time.Duration { return 0 } // The other server has waited.
func (o *farOrigin) settled(uint64)      {}

// ask sends a request to a server with a replica and waits for the answer.
func (o *farOrigin) ask(q *PageRequest) (r PageResponse, err error) {
	to := o.stream.Route().Nearest()
	if to == 0 {
		return r, errOriginSilent
	}
	q.Group = o.stream.Assignment().Group
	body, err := json.Marshal(q)
	if err != nil {
		return r, err
	}
	heard := make(chan forward.Outcome, 1)
	o.svc.requests.Ask(to, o.stream.Account(), PageSubject+o.stream.Name(), body, pageFor, func(out forward.Outcome) { heard <- out })
	select {
	case <-o.done:
		return r, errOriginSilent
	case out := <-heard:
		if out.Verdict == forward.NotHere {
			o.stream.Route().LeaderHint(out.Leader)
		}
		if out.Verdict != forward.Answered || out.Refused {
			return r, errOriginSilent
		}
		return r, json.Unmarshal(out.Body, &r)
	}
}

// PageSubject is where, with the name of a stream behind it, servers send a PageRequest to each other.
const PageSubject = "$JS.API.STREAM.PAGE."

// Ready reports whether there is something to answer with. It is worth waiting for, PageWait at most.
func (q *PageRequest) Ready(m *stream.Stream) bool {
	return q.Time != nil || m.State().LastSeq >= q.From
}

// Answer reads from a replica what another server asks for.
func (q *PageRequest) Answer(m *stream.Stream) (*PageResponse, error) {
	var r PageResponse
	var msgs []storage.Message
	var err error
	from := nearOrigin{m}
	if q.Time != nil {
		r.Through, err = from.seqAtTime(*q.Time)
	} else if msgs, r.Through, err = from.page(q.Filters, q.From); err == nil {
		r.Pending, err = from.CountOf(q.Filters, r.Through+1)
	}
	if err != nil {
		return nil, err
	}
	for _, m := range msgs {
		r.Messages = append(r.Messages, &api.StoredMessage{Subject: m.Subject, Seq: m.Seq, Header: m.Header, Data: m.Data, Time: time.Unix(0, m.Time).UTC()})
	}
	return &r, nil
}

// originOf is what to read a stream from.
func (c *copier) originOf(cs *cluster.Stream) (original, *api.Error) {
	if m := cs.Machine(); m != nil {
		c.far.Store(nil)
		return nearOrigin{m}, nil
	}
	if c.to.svc.requests == nil {
		return nil, api.ErrUnavailable // It is not open yet.
	}
	far := c.far.Load()
	if far == nil || far.stream != cs {
		far = &farOrigin{svc: c.to.svc, stream: cs, done: c.done}
		c.far.Store(far)
	}
	return far, nil
}
