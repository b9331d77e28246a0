package mirror

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// originReader reads the stream that is mirrored or sourced: from a local replica, from a replica on another server, or
// through a consumer.
type originReader interface {
	// page returns the next messages that match the filters, starting at a sequence.
	page(filters []string, from uint64) (page, error)
	seqAtTime(t time.Time) (uint64, error)
	// state describes the origin with every acknowledged write, or returns nil if its server cannot. start is the
	// sequence of the next page. It is 0 if nothing was copied yet, and a stale answer is then enough.
	state(start uint64) (*api.OriginState, error)
	// idle is how long to wait after an empty page.
	idle() time.Duration
	// settled reports the copier's progress to the reader. stored is the last origin sequence that the destination has
	// stored. read is the last one that the copier has read, which may still be only in memory.
	settled(stored, read uint64)
}

// page is a run of the origin's messages.
type page struct {
	msgs    []storage.Message
	through uint64 // there are no other messages up to this sequence; at least the one before the requested start
	current bool   // the origin had nothing after through, and no transaction in progress
	newest  uint64 // the origin had nothing after this message when it sent it; 0 if there is no such message
	pending uint64 // the messages after through; only a remoteOrigin counts them
	blocked bool   // the origin sends no more until further messages are acknowledged

	history     string           // the id of the origin's history; "" if unknown
	rules       *api.OriginRules // nil if unknown, or reported by events
	reconnected bool             // the page is empty, and the origin may have restarted since the previous one

	// Only a page of the feed has these. Later pages repeat the events until taken is called.
	events []api.FeedEvent
	taken  func()
}

func bySeq(m storage.Message, seq uint64) int { return cmp.Compare(m.Seq, seq) }

// A page ends with the message that reaches either limit.
const (
	pageMsgsMax  = 256
	pageBytesMax = 1 << 20
)

// localOrigin reads a local replica of the origin, which wakes the copier when it changes.
type localOrigin struct {
	*stream.Stream
	detail detail
	feed   *consumer.PageCursor // nil: only stored messages are read

	// Only a copier's reader has these.
	group  *cluster.Stream
	copier *copier
}

func (o localOrigin) state(start uint64) (*api.OriginState, error) {
	if c := o.copier; start > 0 {
		if c.read == nil {
			read := make(chan error, 1)
			c.read = read
			o.group.ReadKey("", func(err error) {
				read <- err
				if err == nil {
					c.kick()
				}
			})
		}
		select {
		case err := <-c.read:
			c.read = nil
			if err != nil {
				return nil, errOriginSilent
			}
		default:
			return nil, errNotYet
		}
	}
	if state := o.OriginState(); state != nil {
		return state, nil
	}
	return nil, errNotYet
}

func (o localOrigin) page(filters []string, from uint64) (page, error) {
	pg, err := o.messages(filters, from)
	if state := o.OriginState(); state != nil {
		pg.history, pg.rules = state.History.ID, state.Rules
	}
	return pg, err
}

func (o localOrigin) messages(filters []string, from uint64) (pg page, err error) {
	if o.feed != nil && o.HasFeed() {
		p, err := o.FeedPage(o.feed, filters, from)
		return page{msgs: p.Msgs, through: p.Through, current: p.Event.Current,
			events: []api.FeedEvent{p.Event}, taken: func() { o.feed.Removals = p.Next }}, err
	}
	last := o.State().LastSeq // Read first, because later messages belong to the next page.
	for size := 0; len(pg.msgs) < pageMsgsMax && size < pageBytesMax; {
		m, ok, err := o.next(filters, from)
		if err != nil {
			return page{}, err
		}
		if !ok {
			// This replica of the origin has no more messages. If it lags behind what was already copied, newer
			// messages may exist on other replicas, so do not report the copy as caught up.
			pg.through, pg.current = max(last, from-1), last >= from-1 || len(pg.msgs) > 0
			return pg, nil
		}
		pg.msgs = append(pg.msgs, m)
		size += len(m.Header) + len(m.Data)
		from = m.Seq + 1
	}
	pg.through = from - 1
	return pg, nil
}

func (o localOrigin) next(filters []string, from uint64) (m storage.Message, ok bool, err error) {
	if o.detail != sequencesOnly {
		m, ok, err = o.NextOf(filters, from)
		if o.detail == withoutValues {
			m.Header, m.Data, m.Omitted = slices.Clone(m.Header), nil, len(m.Data) // The header may share the value's memory.
		}
		return m, ok, err
	}
	m.Seq, ok, err = o.NextSeq(filters, from)
	return m, ok, err
}

func (o localOrigin) seqAtTime(t time.Time) (uint64, error) { return o.SeqAtTime(t) }
func (o localOrigin) idle() time.Duration                   { return copyHeartbeat }
func (o localOrigin) settled(_, _ uint64)                   {}

// remoteOrigin reads an origin that has no local replica. It requests pages from a server with a replica, which waits
// briefly for new messages before it replies.
type remoteOrigin struct {
	svc     *Service
	stream  *cluster.Stream
	done    chan struct{} // of the copier
	backlog backlog       // maintained by the copier
	copier  *copier       // whose turns make the requests; nil for a pruner, which has its own goroutine

	detail detail
	feed   *consumer.PageCursor // see localOrigin
	tail   *TailCount           // from the last page
}

var errOriginSilent = errors.New("no replica of the origin stream is reachable")

// PageWait is how long a server waits for messages before it sends an empty page. pageFor is the requester's timeout.
const (
	PageWait = 500 * time.Millisecond
	pageFor  = 5 * time.Second
)

// PageRequest asks another server for a page of a stream's messages. If Time is set, it asks instead for the first
// sequence stored at or after that time.
type PageRequest struct {
	Group   uint64     `json:"group"` // distinguishes a recreated stream of the same name
	Filters []string   `json:"filters,omitempty"`
	From    uint64     `json:"from,omitempty"`
	Time    *time.Time `json:"time,omitempty"`

	KeysOnly bool `json:"keys_only,omitempty"` // a hint: the sequences are enough
	NoValues bool `json:"no_values,omitempty"` // a hint: the values are not needed
	State    bool `json:"state,omitempty"`     // with Time: also report the state, after a read index

	Feed *consumer.PageCursor `json:"feed,omitempty"`
	Tail *TailCount           `json:"tail,omitempty"` // from the previous response
}

// PageResponse is the reply to a PageRequest.
type PageResponse struct {
	Messages []*api.StoredMessage `json:"messages,omitempty"`
	Through  uint64               `json:"through"` // or the sequence at that time
	Pending  uint64               `json:"pending"`
	Current  bool                 `json:"current,omitempty"` // see page; older servers leave it out
	History  string               `json:"history,omitempty"` // likewise
	State    *api.OriginState     `json:"state,omitempty"`
	Tail     *TailCount           `json:"tail,omitempty"` // for the next request

	// Servers before 0.10 omit these.
	Rules     *api.OriginRules `json:"rules,omitempty"`
	Deadlines map[uint64]int64 `json:"deadlines,omitempty"` // storage.Message.Expires by sequence

	// Event confirms that the page is from the feed, and Removals is then the position for the next request.
	Event    *api.FeedEvent          `json:"event,omitempty"`
	Removals changelog.RemovalCursor `json:"removals,omitzero"`
}

func (o *remoteOrigin) page(filters []string, from uint64) (page, error) {
	feed := o.feed
	r, err := o.ask(&PageRequest{Filters: filters, From: from, Feed: feed, Tail: o.tail,
		KeysOnly: o.detail == sequencesOnly, NoValues: o.detail == withoutValues})
	if err != nil {
		return page{}, err
	}
	o.tail = r.Tail
	pg := page{through: r.Through, pending: r.Pending, history: r.History, rules: r.Rules, current: r.Current || r.Pending == 0 && r.Through >= from}
	if r.Event != nil && feed != nil {
		pg.current, pg.events, pg.taken = r.Current, []api.FeedEvent{*r.Event}, func() { feed.Removals = r.Removals }
	}
	for _, m := range r.Messages {
		pg.msgs = append(pg.msgs, storage.Message{Seq: m.Seq, Time: m.Time.UnixNano(), Expires: r.Deadlines[m.Seq], Subject: m.Subject, Header: m.Header, Data: m.Data})
	}
	return pg, nil
}

func (o *remoteOrigin) seqAtTime(t time.Time) (uint64, error) {
	r, err := o.ask(&PageRequest{Time: &t})
	return r.Through, err
}

func (o *remoteOrigin) state(uint64) (*api.OriginState, error) {
	r, err := o.ask(&PageRequest{State: true, Time: new(time.Now())}) // An older server answers that without waiting.
	return r.State, err
}

func (o *remoteOrigin) idle() time.Duration { return 0 } // The other server has already waited for messages.

func (o *remoteOrigin) settled(stored, _ uint64) { o.backlog.drop(stored) }

// ask sends a request to a server with a replica and waits for the answer.
func (o *remoteOrigin) ask(q *PageRequest) (r PageResponse, err error) {
	to := o.stream.Route().Nearest()
	if to == 0 {
		return r, errOriginSilent
	}
	if o.copier != nil {
		if err := o.copier.detach(waitPage); err != nil {
			return r, err
		}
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

// PageSubject is the prefix of the subject of a PageRequest between servers. The stream's name follows it.
const PageSubject = "$JS.API.STREAM.PAGE."

// Ready reports whether the request can be answered now: either it only looks up a sequence by time, or the replica has
// reached sequence q.From. If not, the caller waits for up to PageWait.
func (q *PageRequest) Ready(m *stream.Stream) bool {
	return q.Time != nil || m.State().LastSeq >= q.From
}

// Answer reads the requested page from a replica.
func (q *PageRequest) Answer(m *stream.Stream) (*PageResponse, error) {
	var r PageResponse
	var pg page
	var err error
	from := localOrigin{Stream: m, feed: q.Feed}
	switch {
	case q.State:
		r.State = m.OriginState()
		if r.State == nil {
			return nil, errNotYet
		}
	case q.KeysOnly:
		from.detail = sequencesOnly
	case q.NoValues:
		from.detail = withoutValues
	}
	if q.Time != nil {
		r.Through, err = from.seqAtTime(*q.Time)
	} else if pg, err = from.page(q.Filters, q.From); err == nil {
		r.Through, r.Current, r.History, r.Rules = pg.through, pg.current, pg.history, pg.rules
		r.Tail = new(TailCount)
		*r.Tail, err = q.countTail(&pg, m.State().LastSeq, func(seq uint64) (uint64, error) { return m.CountOf(q.Filters, seq) })
		r.Pending = r.Tail.Msgs
	}
	if err != nil {
		return nil, err
	}
	if pg.taken != nil {
		pg.taken()
		r.Event, r.Removals = &pg.events[0], q.Feed.Removals
	}
	r.Deadlines = make(map[uint64]int64)
	for _, m := range pg.msgs {
		if m.Expires != 0 {
			r.Deadlines[m.Seq] = m.Expires
		}
		r.Messages = append(r.Messages, &api.StoredMessage{Subject: m.Subject, Seq: m.Seq, Header: m.Header, Data: m.Data, Time: time.Unix(0, m.Time).UTC()})
	}
	return &r, nil
}

// originOf returns the reader for an origin in this cluster.
func (c *copier) originOf(cs *cluster.Stream) (originReader, *api.Error) {
	if m := cs.UsableMachine(); m != nil {
		c.far.Store(nil)
		return localOrigin{Stream: m, feed: c.feedCursor(), group: cs, copier: c}, nil
	}
	if c.to.svc.requests == nil {
		return nil, api.ErrUnavailable // It is not open yet.
	}
	far := c.far.Load()
	if far == nil || far.stream != cs {
		far = &remoteOrigin{svc: c.to.svc, stream: cs, done: c.done, copier: c, feed: c.feedCursor()}
		c.far.Store(far)
	}
	return far, nil
}
