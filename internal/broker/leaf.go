package broker

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/wire"
)

// A leaf connection joins an account of this server with an account of a server outside its cluster. This file has the
// routing rules that keep messages from looping or arriving twice: which interest is announced on which connection, and
// where a message from another server may be forwarded.

// Beyond describes the remote end of a leaf connection. It is immutable.
type Beyond struct {
	Cluster string // the remote cluster's name, or the server's name if it is standalone
	Hub     bool   // the remote is the hub, and this server is one of its leaves
	User    string // the remote's user on this server; it receives replies addressed to that user
}

// origin identifies the leaf connection on which a message entered this cluster. It is zero for other messages.
type origin struct {
	via    Remote  // the leaf connection, if it belongs to this server
	beyond *Beyond // the remote end of the connection, also if another server of the cluster has it
}

// Origin returns the name of the remote cluster if the message arrived over a leaf connection, and "" otherwise.
func (m *Msg) Origin() string {
	if m.origin.beyond == nil {
		return ""
	}
	return m.origin.beyond.Cluster
}

// Gate is a Remote that filters the messages sent to it.
type Gate interface {
	Remote
	Passes(Crossing) bool
}

// ClusterQueuePrefix starts the name of the queue group in which a cluster of leaf nodes announces the subjects of its
// streams and JetStream API to the hub. The hub sends every message to the group's oldest member instead of a random
// one, because messages stay in order only on a single connection.
const ClusterQueuePrefix = "cleat:"

// leafSerial numbers the subscriptions of leaf connections in the order of their creation, so that the oldest can be
// found.
var leafSerial atomic.Uint64

// SubscribeLeaf adds a subscription on behalf of the remote end of one of this server's leaf connections.
func (a *Account) SubscribeLeaf(subj, queue string, r Gate, b *Beyond) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, remote: r, beyond: b, direct: true, serial: leafSerial.Add(1)}
	a.insert(s)
	return s
}

// SubscribeRemoteLeaf adds a subscription on behalf of a leaf connection that ends at another server of this cluster.
func (a *Account) SubscribeRemoteLeaf(subj, queue string, r Remote, cluster string) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, remote: r, beyond: &Beyond{Cluster: cluster}, serial: leafSerial.Add(1)}
	a.insert(s)
	return s
}

// leads reports whether the subscription represents clients of another server in this cluster, as opposed to a local
// client or a leaf connection.
func (s *Sub) leads() bool { return s.remote != nil && s.beyond == nil }

// passes reports whether the message may be forwarded to s, a subscription of another server. It refuses a message that
// would loop, arrive twice, or violate a leaf connection's permissions.
func (d *delivery) passes(s *Sub) bool {
	from := &d.msg.origin
	switch {
	case from.via != nil && from.via == s.remote:
		return false // The message arrived on this connection.
	case from.beyond != nil && s.beyond != nil && from.beyond.Cluster == s.beyond.Cluster:
		return false // The message came from that cluster, which has already delivered it.
	case s.direct && (!d.msg.reach.includes(s) || !s.remote.(Gate).Passes(d.crossing(s))):
		return false // Counting it as delivered would suppress "no responders".
	}
	fromHub := from.beyond != nil && from.beyond.Hub
	if s.direct {
		return !s.beyond.Hub || !d.arrived && !fromHub // Each server of this cluster sends to the hub itself,
	}
	return !d.arrived && !fromHub // and receives from the hub itself.
}

// Arrival is a message that was received on a leaf connection.
type Arrival struct {
	To      string // the subject on which it is routed
	Subject string // the subject that subscribers see
	Reply   string
	Queues  []string // the queue groups of which one member receives it
	Header  []byte
	Data    []byte
	Content Content

	Trace *msgtrace.Trace // see Client.TraceArrival

	Resolved     string // Account.Resolve of To, if the caller has computed it
	PrivateReply bool   // Replace Reply by a subject that leads to the remote's user only.
	OpenReply    bool   // see Verdict.OpenReply
}

// Arrive routes a message that was received on the leaf connection r, which client c represents.
//
// The hub may send one message to several servers of this cluster, but only one of them may store or answer it. The
// servers therefore announce the subjects of streams and the JetStream API in a queue group, and only the member that
// the hub chose stores or answers the message. The shared parameter names that group. It is empty on a standalone
// server and on a hub.
//
// If the subject is mapped and nothing subscribes to the result, missed is the mapped subject.
func (c *Client) Arrive(out *Batch, r Remote, b *Beyond, shared string, m *Arrival) (missed string) {
	a := c.Account()
	msg := Msg{Subject: m.Subject, Reply: m.Reply, Header: m.Header, Data: m.Data, Content: m.Content, Trace: m.Trace, origin: origin{r, b}}
	msg.Class = out.classOf(a, msg)
	switch {
	case m.PrivateReply:
		msg.Reply = a.HiddenReply(Address(m.Reply, ReachUser(b.User)))
	case m.Reply != "" && c.Permissions() != nil:
		msg.answerTo = Address(m.Reply, c.reachOfReply(m.Reply, m.OpenReply))
	}
	to := m.Resolved
	if to == "" {
		to = a.Resolve(m.To)
	}
	chosen := shared == "" || slices.Contains(m.Queues, shared)
	if subject.HasEmptyToken(to) {
		return ""
	}
	if to == m.To {
		out.arrive(a, c, to, m.Queues, msg, shared != "", chosen)
		return ""
	}
	if msg.Subject == m.To {
		msg.Subject = to
	}
	if shared != "" {
		msg.origin.beyond = &Beyond{Cluster: b.Cluster} // The hub has not sent the mapped subject to the other servers.
	}
	if chosen && out.route(a, c, to, "", msg, false) == 0 {
		return to
	}
	return ""
}

// arrive is like route, for a message whose queue groups another server has already chosen. Set arrived if the hub
// sends its own copy to each server of this cluster, so that the message is not forwarded within the cluster. In that
// case, set serves only on the one server whose streams and API handlers should receive it.
func (o *Batch) arrive(a *Account, from *Client, to string, queues []string, m Msg, arrived, serves bool) (delivered int) {
	f := o.push()
	defer o.pop(f)
	a.subs.Match(to, &f.found)
	if f.found.Empty() {
		return 0
	}
	f.msg = m
	f.msg.Account, f.msg.Client, f.msg.Out = a, from, o
	d := &f.delivery
	*d = delivery{batch: o, msg: &f.msg, from: from, to: to, arrived: arrived, serves: serves, plain: f.found.Plain}
	delivered = d.sendPlain(f.found.Plain) + f.far.plan(d, f.found.Plain)
	for _, q := range queues {
		if members := f.found.Group(q); d.sendOne(members) || f.far.planOne(d, q, members) {
			delivered++
		}
	}
	f.far.forward(d)
	return delivered
}

// SendLeaf queues a message for the remote end of a leaf connection.
func (c *Client) SendLeaf(b *Batch, subj, reply string, queues []string, hdr, data []byte) {
	if r := c.Permissions().Responses(); r != nil && reply != "" {
		c.replies.note(reply, r)
	}
	size := wire.LeafMsgSizeMax(subj, reply, queues, hdr, data)
	shared, allocated := c.broker.sharedPayload(data)
	o := &c.out
	o.mu.Lock()
	switch {
	case o.closing:
		o.mu.Unlock()
		shared.release()
		return
	case shared != nil:
		head := wire.AppendLeafMsgHead(make([]byte, 0, size-len(data)), subj, reply, queues, hdr, len(data))
		size, allocated = o.addShared(&o.queue, head, shared), allocated+len(head)
	default:
		k := o.queue.room(size)
		before := len(k.b)
		k.b = wire.AppendLeafMsg(k.b, subj, reply, queues, hdr, data)
		size = len(k.b) - before
		allocated = size
	}
	o.msgs++
	o.sent += int64(len(hdr) + len(data))
	o.pace.meter.queued += int64(size)
	c.grown(size, allocated, b)
}

// MayAnswer reports whether allow_responses permits the remote to reply on subj, and consumes that permission.
func (c *Client) MayAnswer(subj string) bool {
	return c.Permissions().Responses() != nil && c.replies.allow(subj)
}

// A reply from another cluster arrives as an ordinary message, and its sender may have permission to publish anywhere.
// A client could therefore reach a forbidden subject by naming it as the reply subject of a request. To prevent that,
// if a client may not publish to its own reply subject, the other cluster is given a substitute:
//
//	_R_.server.seal.reach.subject
//
// The substitute leads back to this server, which delivers the reply only to the client's user. reach encodes that
// restriction (see Reach) in hexadecimal. seal is an HMAC of reach and subject, with a key that only this server has,
// so the other cluster cannot alter the substitute to reach a different subject.

// hiddenReplies creates the subjects that replace an account's real reply subjects in messages sent over a leaf
// connection. prefix is nil until Account.HideReplies is called.
type hiddenReplies struct {
	mu     sync.Mutex
	prefix atomic.Pointer[string]
	key    [32]byte // set before prefix
}

const sealSize = 16

func (h *hiddenReplies) seal(what string) string {
	m := hmac.New(sha256.New, h.key[:])
	m.Write([]byte(what))
	return hex.EncodeToString(m.Sum(nil)[:sealSize])
}

// HideReplies subscribes to the substitute reply subjects that HiddenReply creates, so that replies to them are routed.
func (a *Account) HideReplies() {
	h := &a.hidden
	h.mu.Lock()
	first := h.prefix.Load() == nil
	if first {
		_, _ = rand.Read(h.key[:]) // It does not fail.
		prefix := answerPrefix + rand.Text() + "."
		h.prefix.Store(&prefix)
	}
	h.mu.Unlock()
	if first {
		a.insert(&Sub{account: a, subject: *h.prefix.Load() + ">", relay: a.reveal, wide: true})
	}
}

// HiddenReply returns the reply subject to send to another cluster. address is a reply subject that may carry a
// restriction on who receives the reply (see Reach). If it does, the result is a substitute subject that encodes the
// restriction and is signed against tampering.
func (a *Account) HiddenReply(address string) string {
	subj, reach := SplitAddress(address)
	if reach == ReachAll || subj == "" {
		return subj
	}
	prefix := a.hidden.prefix.Load()
	if prefix == nil {
		return "" // HideReplies was not called, so a reply would be lost.
	}
	what := hex.EncodeToString([]byte(reach)) + "." + subj
	return *prefix + a.hidden.seal(what) + "." + what
}

// reveal verifies the signature of a substitute reply subject from HiddenReply, and routes the reply to the original
// subject.
func (a *Account) reveal(d *delivery) bool {
	seal, what, _ := strings.Cut(strings.TrimPrefix(d.to, *a.hidden.prefix.Load()), ".")
	code, to, _ := strings.Cut(what, ".")
	reach, err := hex.DecodeString(code)
	if err != nil || !hmac.Equal([]byte(seal), []byte(a.hidden.seal(what))) {
		return false
	}
	d.own()
	m := *d.msg
	if m.Subject == d.to {
		m.Subject = to
	}
	m.reach = Reach(reach)
	return d.batch.route(a, d.from, to, "", m, false) > 0
}

// Interest is the description of a subscription that routes and leaf connections use to announce it to other servers.
type Interest struct {
	Subject, Queue string
	Whose          Whose
	Via            Remote  // the connection that it represents, if it is remote
	Beyond         *Beyond // set if it is behind a leaf connection of any server in the cluster
}

// Whose classifies the owner of a subscription.
type Whose uint8

const (
	OfClients Whose = iota // a client of this server, or the server acting for one client
	OfServer               // a service that every server of the cluster has: a stream, the API or a mapping
	OfPeer                 // another server of the cluster
	OfLeaf                 // the remote end of one of this server's leaf connections
)

func (s *Sub) interest() Interest {
	i := Interest{Subject: s.subject, Queue: s.queue, Via: s.remote, Beyond: s.beyond}
	switch {
	case s.direct:
		i.Whose = OfLeaf
	case s.remote != nil:
		i.Whose = OfPeer
	case !s.announced():
		i.Whose = OfServer
	}
	return i
}

// observers holds the callbacks that are notified of every subscription change in an account. An account with no
// callbacks pays nothing for this.
type observers struct {
	mu    sync.Mutex // held while fns are called, so that they see changes in order
	fns   []*func(Interest, bool)
	seen  map[*Sub]struct{}
	named []string // the source subjects of mappings and aliases
}

// Observe calls fn for every existing subscription, and then for each one that is added or removed. The source subjects
// of mappings and aliases count as subscriptions. fn must neither block nor subscribe.
func (a *Account) Observe(fn func(i Interest, on bool)) (cancel func()) {
	o := &a.observers
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.fns == nil {
		o.seen = make(map[*Sub]struct{})
		a.observed.Store(true)
		a.subs.Each(func(s *Sub) { o.seen[s] = struct{}{} })
		o.named = a.mappingSources()
	}
	for s := range o.seen { // order: a set
		fn(s.interest(), true)
	}
	for _, name := range o.named {
		fn(Interest{Subject: name, Whose: OfServer}, true)
	}
	o.fns = append(o.fns, &fn)
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.fns = slices.DeleteFunc(o.fns, func(f *func(Interest, bool)) bool { return f == &fn })
		if len(o.fns) == 0 {
			a.observed.Store(false)
			o.fns, o.seen, o.named = nil, nil, nil
		}
	}
}

// observe notifies the observers that a subscription was added or removed. It ignores the addition of a subscription
// that is already closed, because its removal may have been handled first.
func (a *Account) observe(s *Sub, on bool) {
	if !a.observed.Load() {
		return
	}
	o := &a.observers
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, known := o.seen[s]; o.fns == nil || known == on || on && s.closed.Load() {
		return
	}
	if on {
		o.seen[s] = struct{}{}
	} else {
		delete(o.seen, s)
	}
	for _, fn := range o.fns {
		(*fn)(s.interest(), on)
	}
}

// mappingSources returns the distinct source subjects of the account's mappings and aliases.
func (a *Account) mappingSources() (names []string) {
	for _, list := range []*[]mappingTo{a.names.mapped.Load(), a.names.aliases.Load()} {
		if list == nil {
			continue
		}
		for _, m := range *list {
			if !slices.Contains(names, m.source) {
				names = append(names, m.source)
			}
		}
	}
	return names
}

// renamed notifies the observers after the account's mappings or aliases have changed.
func (a *Account) renamed() {
	o := &a.observers
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.fns == nil {
		return
	}
	was := o.named
	o.named = a.mappingSources()
	tell := func(names, except []string, on bool) {
		for _, name := range names {
			if !slices.Contains(except, name) {
				for _, fn := range o.fns {
					(*fn)(Interest{Subject: name, Whose: OfServer}, on)
				}
			}
		}
	}
	tell(o.named, was, true)
	tell(was, o.named, false)
}

// sendToLeaf sends a message that was imported from another account to s, a subscription of a leaf connection's remote
// end.
func (d *delivery) sendToLeaf(s *Sub) bool {
	if !d.passes(s) || s.closed.Load() {
		return false
	}
	far := copies{{remote: s.remote, plain: s.queue == ""}}
	if s.queue != "" {
		far[0].queues = []string{s.queue}
	}
	far.forward(d)
	return true
}
