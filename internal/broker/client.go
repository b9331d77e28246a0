package broker

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/wire"
)

// What Subscribe may refuse with; the texts are those of the protocol.
var (
	ErrInvalidSubject = errors.New("Invalid Subject")
	ErrTooManySubs    = errors.New("maximum subscriptions exceeded")
)

// Identity is who a client is, once it has authenticated.
type Identity struct {
	User        string // As monitoring shows it; empty without authentication.
	Claimed     bool   // see auth.Identity.Claimed
	Permissions *auth.Permissions
	Former      []*auth.Permissions // see auth.Identity.Former; Bind keeps those that concern watches
	SubsMax     int                 // 0: no bound; negative: none at all.
}

// Traits are what a client said of itself in CONNECT.
type Traits struct {
	Name, Lang, Version string
	Echo                bool
	Headers             bool
	NoResponders        bool
	Charsets            Charsets
}

// Client is a client connection as the broker knows it: its account, its subscriptions, its
// permissions and its output.
type Client struct {
	broker *Broker
	id     uint64
	conn   Conn
	state  atomic.Pointer[state] // Replaced as a whole by Bind.
	out    outbox
	late   atomic.Pointer[func(*Msg, bool)] // What comes after Leave, if anybody wants it.
	inbox  atomic.Pointer[judgedInbox]      // The last one that was judged.

	mu   sync.Mutex // Guards subs and account binding.
	subs map[string]*Sub
	gone bool
	leaf bool // It does not count as a client.

	repliesEnded time.Time // when it last ended a subscription to replies; guarded by mu

	replies   replies
	deferred  DeferredReplies
	forwarded forwardedGets

	// These are the reply subjects and deliver subjects that a client with grants has named; see Recipient.
	requests              inboxes
	deliveries, snapshots replies

	presence  atomic.Pointer[presence] // nil until it is bound
	consumes  atomic.Bool              // see LostWatches
	requested atomic.Int64             // see NoteRequest
}

type state struct {
	account  *Account
	identity Identity
	traits   Traits
	own      Reach                  // of what only the client's user may get
	writer   atomic.Pointer[string] // see Client.Writer
}

// NewClient makes a client that is not bound to an account yet. pendingMax bounds the bytes that
// may wait for its socket.
func (b *Broker) NewClient(id uint64, conn Conn, pendingMax int) *Client {
	c := &Client{broker: b, id: id, conn: conn}
	c.out.limit = pendingMax
	c.out.pace.conn, _ = conn.(PacedConn)
	c.state.Store(&state{})
	return c
}

// NewLeafClient makes the client that stands for a leaf connection: it has the rights of the far end, and the output.
func (b *Broker) NewLeafClient(id uint64, conn Conn, pendingMax int) *Client {
	c := b.NewClient(id, conn, pendingMax)
	c.leaf = true
	return c
}

// PayloadMax returns the size limit of a message from the client, or 0 if its connection does not report one. Only the
// goroutine that reads from the connection may call it.
func (c *Client) PayloadMax() int {
	if conn, ok := c.conn.(interface{ PayloadMax() int }); ok {
		return conn.PayloadMax()
	}
	return 0
}

// Uploading reports whether a large message from the client is waiting for the server, or has made progress within the
// given time.
func (c *Client) Uploading(within time.Duration) bool {
	conn, ok := c.conn.(interface{ Uploading(time.Duration) bool })
	return ok && conn.Uploading(within)
}

// UploadOwner returns the name under which a large message to a subject counts against Broker.Uploads: the client's
// account, and the two tokens that name a bucket.
func (c *Client) UploadOwner(subj []byte) string {
	first, rest, _ := strings.Cut(view(subj), ".")
	second, _, _ := strings.Cut(rest, ".")
	return c.Account().Name() + " " + first + "." + second
}

// ID is the number of the connection, unique on this server.
func (c *Client) ID() uint64 { return c.id }

// Account is what the client is bound to, nil before that.
func (c *Client) Account() *Account { return c.state.Load().account }

// User is the authorized user's name, empty without authentication.
func (c *Client) User() string { return c.state.Load().identity.User }

// Identity is who the client is.
func (c *Client) Identity() Identity { return c.state.Load().identity }

// Writer returns encode(c), the client's name in audit records, which is computed once for each Bind.
func (c *Client) Writer(encode func(*Client) string) string {
	st := c.state.Load()
	if w := st.writer.Load(); w != nil {
		return *w
	}
	w := encode(c)
	st.writer.Store(&w)
	return w
}

// Traits are what the client said of itself.
func (c *Client) Traits() Traits { return c.state.Load().traits }

// Permissions are the client's compiled permissions; nil allows all.
func (c *Client) Permissions() *auth.Permissions { return c.state.Load().identity.Permissions }

// Bind puts the client into an account with the given rights. Binding again replaces the rights;
// subscriptions that are no longer allowed, or lie in another account, end. Those that ended are
// returned.
func (c *Client) Bind(a *Account, id Identity, t Traits) (ended []*Sub) {
	id.Former = a.formerForWatches(id)
	c.mu.Lock()
	if c.gone {
		c.mu.Unlock()
		return nil
	}
	c.arrive(a, id.User, t.Name)
	old := c.state.Swap(&state{account: a, identity: id, traits: t, own: ReachUser(id.User)})
	if old.account != a && !c.leaf {
		if old.account != nil {
			old.account.clients.Add(-1)
		}
		a.clients.Add(1)
	}
	for _, s := range c.subs {
		if s.account != a || !id.Permissions.CanSubscribe(s.subject, s.queue) {
			ended = append(ended, s)
		} else {
			s.filtered.Store(screened(&id, s))
		}
	}
	c.mu.Unlock()
	for _, s := range ended {
		s.Close()
	}
	if granted := a.broker.Granted; granted != nil && id.Permissions.Grants() != nil {
		granted(a, id)
	}
	return ended
}

// Closed reports whether Close has been called.
func (c *Client) Closed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.gone
}

// Close ends all subscriptions. The output is not touched: see Finish and Kill.
func (c *Client) Close() {
	c.mu.Lock()
	if c.gone {
		c.mu.Unlock()
		return
	}
	c.gone = true
	c.depart()
	subs := c.subs
	c.subs = nil
	if a := c.Account(); a != nil && !c.leaf {
		a.clients.Add(-1)
	}
	c.mu.Unlock()
	for _, s := range subs {
		s.Close()
	}
}

// Subscribe makes a subscription known to the client as sid. A sid in use is left as it is.
func (c *Client) Subscribe(subj, queue, sid string) error {
	st := c.state.Load()
	if !subject.Valid(subj) {
		return ErrInvalidSubject
	}
	if !st.identity.Permissions.CanSubscribe(subj, queue) {
		return DeniedSubscription(subj, queue)
	}
	s := &Sub{account: st.account, subject: subj, queue: queue, client: c, sid: sid}
	c.mu.Lock()
	if c.gone || c.subs[sid] != nil {
		c.mu.Unlock()
		return nil
	}
	if limit := st.identity.SubsMax; limit != 0 && len(c.subs) >= limit {
		c.mu.Unlock()
		return ErrTooManySubs
	}
	if c.subs == nil {
		c.subs = make(map[string]*Sub)
	}
	s.filtered.Store(screened(&c.state.Load().identity, s)) // Read under the lock, so that a concurrent Bind is not missed.
	c.subs[sid] = s
	c.mu.Unlock()
	st.account.insert(s)
	if s.closed.Load() { // Closed between the two steps: the removal may have come too early.
		st.account.remove(s)
	}
	return nil
}

// DeniedSubscription is the error of a subscription that permissions do not allow.
func DeniedSubscription(subj, queue string) error {
	text := `Permissions Violation for Subscription to "` + subj + `"`
	if queue != "" {
		text += ` using queue "` + queue + `"`
	}
	return errors.New(text)
}

// Unsubscribe ends the subscription now, or, with max > 0, once it got max messages in total.
func (c *Client) Unsubscribe(sid string, limit int64) {
	c.mu.Lock()
	s := c.subs[sid]
	c.mu.Unlock()
	if s == nil {
		return
	}
	if limit > 0 {
		s.max.Store(limit)
		if s.sent.Load() < limit {
			return
		}
	}
	s.Close()
	if limit <= 0 {
		c.endLane(s)
	}
}

func (c *Client) forget(s *Sub) {
	c.mu.Lock()
	if c.subs[s.sid] == s {
		delete(c.subs, s.sid)
	}
	c.mu.Unlock()
}

// Subscriptions lists what the client is subscribed to.
func (c *Client) Subscriptions() []*Sub {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := make([]*Sub, 0, len(c.subs))
	for _, s := range c.subs {
		list = append(list, s)
	}
	return list
}

// NumSubscriptions is how many subscriptions the client has.
func (c *Client) NumSubscriptions() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.subs)
}

// Output tells the messages and payload bytes sent to the client so far, and the bytes that wait.
func (c *Client) Output() (msgs, bytes int64, pending int) {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	return c.out.msgs, c.out.sent, c.out.bytes
}

// Publish routes a message from the client, and reports whether it was permitted. A refused message is dropped, and the
// client gets an error. All slices may alias the client's read buffer. t is nil unless the message is traced; see
// Trace.
func (c *Client) Publish(out *Batch, t *msgtrace.Trace, subj, reply, hdr, data []byte) bool {
	st := c.state.Load()
	m := Msg{Subject: st.account.Resolve(view(subj)), Reply: view(reply), Header: hdr, Data: data, Trace: t}
	if t != nil && m.Subject != "" && m.Subject != view(subj) {
		t.Mapped(strings.Clone(m.Subject))
	}
	if st.identity.Permissions != nil && !c.authorize(out, st, &m) {
		return false
	}
	delivered := out.route(st.account, c, m.Subject, "", m, true) > 0
	if len(reply) == 0 {
		return true
	}
	if !delivered && st.traits.NoResponders {
		c.respond(out, m.Reply, wire.NoResponders(m.Subject), nil)
	}
	if observe := st.account.broker.requestObserver.Load(); observe != nil {
		(*observe)(c, m.Subject, m.Reply, data, delivered)
	}
	return true
}

// view is b as a string, without a copy. It is good as long as b is left alone.
func view(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// SendErr adds an error line.
func (c *Client) SendErr(out *Batch, text string) {
	c.Send(out, string(wire.AppendErr(nil, text)))
}

// deliver adds a message to the output and reports whether the client took it.
func (c *Client) deliver(d *delivery, s *Sub) bool {
	st := c.state.Load()
	m := d.msg
	if c == d.from && !st.traits.Echo {
		return false
	}
	if s.filtered.Load() && !c.mayReceive(st, d, s) {
		return false
	}
	ok, last := s.admit()
	if !ok {
		return false
	}
	c.noteClass(m.Class)
	if d.arrived && m.Class == ClassDirect {
		c.arrived()
	}
	hdr, data := m.Header, m.Data
	if st.traits.Charsets != (Charsets{}) {
		hdr, data = d.batch.readable(m, st.traits.Charsets)
	}
	if !st.traits.Headers {
		hdr = nil
	}
	if r := st.identity.Permissions.Responses(); r != nil && m.Reply != "" {
		c.replies.note(m.Reply, r)
	}
	if c.broker.Crowded() && st.traits.Headers {
		if status := c.refusal(m); status != nil {
			hdr, data = status, nil
		}
	}
	shared, allocated := d.sharedPayload(c.broker, data)
	size := wire.MsgSizeMax(m.Subject, s.sid, m.Reply, hdr, data)
	q := c.beginMessage(d, s, size)
	if q == nil {
		shared.release()
		if late := c.late.Load(); late != nil {
			(*late)(m, d.goesFar())
			return true
		}
		return false
	}
	if shared != nil {
		head := wire.AppendMsgHead(make([]byte, 0, size-len(data)), m.Subject, s.sid, m.Reply, hdr, len(data))
		size, allocated = c.out.addShared(q, head, shared), allocated+len(head)
	} else {
		k := q.room(size)
		before := len(k.b)
		k.b = wire.AppendMsg(k.b, m.Subject, s.sid, m.Reply, hdr, data)
		size = len(k.b) - before
		allocated = size
	}
	c.out.msgs++
	c.out.sent += int64(len(hdr) + len(data))
	if len(data) >= ClaimMin {
		c.out.relay.held += len(data) * c.out.relay.copies
	}
	c.addedMessage(d, s, size, allocated)
	if last {
		s.Close()
	}
	return true
}
