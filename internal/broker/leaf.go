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

	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/wire"
)

// A leaf connection joins an account of this server with one of a server that belongs to another cluster, or to none.
// Here is what keeps messages from going in circles, or arriving twice: which interest is announced where, and where a
// message may still go that came from elsewhere.

// Beyond is what there is at the far end of a leaf connection. It does not change.
type Beyond struct {
	Cluster string // or the name of the server, if it belongs to none
	Hub     bool   // The far end is the hub, and this server one of its leaves.
	User    string // who the far end is here; it may get what is for that user
}

// origin is where a message comes from if not from this server or its clients.
type origin struct {
	via    Remote  // The leaf connection of this server that it came over, if any.
	beyond *Beyond // What there is at the far end of it, or of that of the server of the cluster which it came from.
}

// Origin is the cluster at the far end of the leaf connection over which the message came, empty if it did not.
func (m *Msg) Origin() string {
	if m.origin.beyond == nil {
		return ""
	}
	return m.origin.beyond.Cluster
}

// Gate is a Remote that does not let everything pass.
type Gate interface {
	Remote
	Passes(Crossing) bool
}

// ClusterQueuePrefix starts the name of the queue group in which an edge cluster announces the subjects it serves.
// Messages go to the oldest member of such a group instead of a random one, because they must stay in order.
const ClusterQueuePrefix = "cleat:"

// leafSerial numbers the subscriptions of leaf connections by age.
var leafSerial atomic.Uint64

// SubscribeLeaf makes a subscription that stands for interest at the far end of a leaf connection of this server.
func (a *Account) SubscribeLeaf(subj, queue string, r Gate, b *Beyond) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, remote: r, beyond: b, direct: true, serial: leafSerial.Add(1)}
	a.insert(s)
	return s
}

// SubscribeRemoteLeaf makes one for interest at the far end of a leaf connection that another server of the cluster has.
func (a *Account) SubscribeRemoteLeaf(subj, queue string, r Remote, cluster string) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, remote: r, beyond: &Beyond{Cluster: cluster}, serial: leafSerial.Add(1)}
	a.insert(s)
	return s
}

// leads reports whether the subscription is that of another server of the cluster for its own clients.
func (s *Sub) leads() bool { return s.remote != nil && s.beyond == nil }

// passes reports whether a message may go on to where a remote subscription is.
func (d *delivery) passes(s *Sub) bool {
	from := &d.msg.origin
	switch {
	case from.via != nil && from.via == s.remote:
		return false // It came from there.
	case from.beyond != nil && s.beyond != nil && from.beyond.Cluster == s.beyond.Cluster:
		return false // It came from another server of that cluster, which has told the others.
	case s.direct && (!d.msg.reach.includes(s) || !s.remote.(Gate).Passes(d.crossing(s))):
		return false // Else a request that nobody gets would seem to be taken.
	}
	fromHub := from.beyond != nil && from.beyond.Hub
	if s.direct {
		return !s.beyond.Hub || !d.arrived && !fromHub // Each server of this cluster tells the hub itself,
	}
	return !d.arrived && !fromHub // and hears from it.
}

// Arrival is a message that came over a leaf connection.
type Arrival struct {
	To      string // the subject that it was sent to
	Subject string // the one that it bears
	Reply   string
	Queues  []string // Of each of these groups one member gets it, too.
	Header  []byte
	Data    []byte

	Resolved     string // Account.Resolve of To, if the caller has computed it
	PrivateReply bool   // Replace Reply by a subject that leads to the remote's user only.
}

// Arrive routes a message that came over the leaf connection r, whose client c is. What each server of a cluster would do
// with a message, such as to store it, must be done once: so the hub knows the servers as the members of the queue group
// shared, and the one that was chosen does it. shared is empty for a server without others, and for a hub.
//
// missed is the subject that the message's name leads to, if nobody there took it.
func (c *Client) Arrive(out *Batch, r Remote, b *Beyond, shared string, m *Arrival) (missed string) {
	a := c.Account()
	msg := Msg{Subject: m.Subject, Reply: m.Reply, Header: m.Header, Data: m.Data, origin: origin{r, b}}
	switch {
	case m.PrivateReply:
		msg.Reply = a.HiddenReply(Address(m.Reply, ReachUser(b.User)))
	case m.Reply != "" && c.Permissions() != nil:
		msg.answerTo = Address(m.Reply, c.reachOfReply(m.Reply))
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
		msg.origin.beyond = &Beyond{Cluster: b.Cluster} // No other server here has got it under that name.
	}
	if chosen && out.route(a, c, to, "", msg, false) == 0 {
		return to
	}
	return ""
}

// arrive is route for what another server has routed already: it has chosen the queue groups. With arrived set other
// servers of this cluster get it by themselves, and serves says whether this one is to do what any of them could.
func (o *Batch) arrive(a *Account, from *Client, to string, queues []string, m Msg, arrived, serves bool) (delivered int) {
	f := o.push()
	defer o.pop(f)
	a.subs.Match(to, &f.found)
	if f.found.Empty() {
		return 0
	}
	f.msg = m
	f.msg.Account, f.msg.Client, f.msg.Out = a, from, o
	d := delivery{batch: o, msg: &f.msg, from: from, to: to, arrived: arrived, serves: serves, plain: f.found.Plain}
	delivered = d.sendPlain(f.found.Plain) + f.far.plan(&d, f.found.Plain)
	for _, q := range queues {
		if members := f.found.Group(q); d.sendOne(members) || f.far.planOne(&d, q, members) {
			delivered++
		}
	}
	f.far.forward(&d)
	return delivered
}

// SendLeaf adds a message for the far end of a leaf connection.
func (c *Client) SendLeaf(b *Batch, subj, reply string, queues []string, hdr, data []byte) {
	if r := c.Permissions().Responses(); r != nil && reply != "" {
		c.replies.note(reply, r)
	}
	k := c.out.begin(wire.LeafMsgSizeMax(subj, reply, queues, hdr, data))
	if k == nil {
		return
	}
	before := len(k.b)
	k.b = wire.AppendLeafMsg(k.b, subj, reply, queues, hdr, data)
	c.out.msgs++
	c.out.sent += int64(len(hdr) + len(data))
	c.added(len(k.b)-before, b)
}

// MayAnswer uses up the right to answer a message that was sent to the far end, if there is one.
func (c *Client) MayAnswer(subj string) bool {
	return c.Permissions().Responses() != nil && c.replies.allow(subj)
}

// The answer to a request from another cluster comes back as any message does, and its sender there may publish anything. So
// for a client that may not publish to the reply subject itself, the other end gets another one: it leads back here, and to that
// client's user alone.
//
//	_R_.server.seal.reach.subject: reach in hexadecimal
//
// The seal is of what stands behind it, and only this server can make one: the holder of such a subject can answer to that one, and
// can not have a message go anywhere else by changing it.

// hiddenReplies is what makes such subjects in an account. The prefix is nil until there was need of one.
type hiddenReplies struct {
	mu     sync.Mutex
	prefix atomic.Pointer[string]
	key    [32]byte // Set before the prefix is.
}

const sealSize = 16

func (h *hiddenReplies) seal(what string) string {
	m := hmac.New(sha256.New, h.key[:])
	m.Write([]byte(what))
	return hex.EncodeToString(m.Sum(nil)[:sealSize])
}

// HideReplies begins to take the answers to what HiddenReply gives.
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

// HiddenReply is the reply subject that another cluster gets in place of an address.
func (a *Account) HiddenReply(address string) string {
	subj, reach := SplitAddress(address)
	if reach == ReachAll || subj == "" {
		return subj
	}
	prefix := a.hidden.prefix.Load()
	if prefix == nil {
		return "" // Nobody has made sure that there would be an answer.
	}
	what := hex.EncodeToString([]byte(reach)) + "." + subj
	return *prefix + a.hidden.seal(what) + "." + what
}

// reveal passes an answer on to whom it is for.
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

// Interest is a subscription as those see it who tell others of it.
type Interest struct {
	Subject, Queue string
	Whose          Whose
	Via            Remote  // who stands for it, if it is elsewhere
	Beyond         *Beyond // if it is at the far end of a leaf connection, of this server or of another one
}

// Whose says where a subscription belongs.
type Whose uint8

const (
	OfClients Whose = iota // of this server; also what the server does for one client alone
	OfServer               // what it does for all, as every other server of the cluster: it stores, answers, renames
	OfPeer                 // another server of the cluster
	OfLeaf                 // the far end of a leaf connection of this server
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

// observers follow all subscriptions of an account. Without any, there is no cost.
type observers struct {
	mu    sync.Mutex // Held while fns are called, so that they hear of changes in order.
	fns   []*func(Interest, bool)
	seen  map[*Sub]struct{}
	named []string // Names that lead to other subjects.
}

// Observe calls fn for every subscription there is, and as they come and go; and for the names that lead to other subjects.
// fn must neither block nor subscribe.
func (a *Account) Observe(fn func(i Interest, on bool)) (cancel func()) {
	o := &a.observers
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.fns == nil {
		o.seen = make(map[*Sub]struct{})
		a.observed.Store(true)
		a.subs.Each(func(s *Sub) { o.seen[s] = struct{}{} })
		o.named = a.nameSources()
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
		if o.fns = slices.DeleteFunc(o.fns, func(f *func(Interest, bool)) bool { return f == &fn }); len(o.fns) == 0 {
			a.observed.Store(false)
			o.fns, o.seen, o.named = nil, nil, nil
		}
	}
}

// observe tells of a subscription that came or went. One that is gone already when it is announced never came: its
// going may have been told before.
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

// nameSources are the names that lead to other subjects, each once.
func (a *Account) nameSources() (names []string) {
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

// renamed tells of a change of the names.
func (a *Account) renamed() {
	o := &a.observers
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.fns == nil {
		return
	}
	was := o.named
	o.named = a.nameSources()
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

// sendFar sends a message of another account to a subscription at the far end of a leaf connection.
func (d *delivery) sendFar(s *Sub) bool {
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
