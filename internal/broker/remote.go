package broker

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
)

// Remote is another server whose clients have subscriptions here by proxy.
type Remote interface {
	// Forward takes one copy of a message there, to be given to DeliverFrom. It is for the plain
	// subscriptions if plain is set, and for one member of each of the queue groups. Everything is
	// valid during the call only. It must neither block nor call the broker. to and the reply subject may
	// each be an Address.
	Forward(a *Account, to string, m *Msg, plain bool, queues []string)
}

// SubscribeRemote makes a subscription that stands for interest on another server. A message goes
// to a server once, however many of its subscriptions match, and to a queue group there only if no
// member here takes it.
func (a *Account) SubscribeRemote(subj, queue string, r Remote) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, remote: r}
	a.insert(s)
	return s
}

// SubscribeWide makes an internal subscription that is announced to other servers as those of
// clients are. Subscribe makes one that only clients of this server reach.
func (a *Account) SubscribeWide(subj, queue string, fn func(*Msg)) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, fn: fn, wide: true}
	a.insert(s)
	return s
}

// Far reports whether a message to the subject would go to another server.
func (a *Account) Far(subj string) bool {
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	return anyRemote(r.Plain)
}

// Servers is the number of other servers that a message to the subject would go to.
func (a *Account) Servers(subj string) int {
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	servers := make(map[Remote]bool)
	for _, list := range r.Plain {
		for _, s := range list {
			if s.leads() {
				servers[s.remote] = true
			}
		}
	}
	return len(servers)
}

func anyRemote(plain [][]*Sub) bool {
	return slices.ContainsFunc(plain, func(list []*Sub) bool {
		return slices.ContainsFunc(list, (*Sub).leads)
	})
}

// Source is what another server reports about the origin of a message that it forwards.
type Source struct {
	Cluster string // set if the message came over a leaf connection; see Msg.Origin
	Content Content
	Class   Class
}

// DeliverFrom delivers a message that another server forwarded. It reaches only the subscriptions that were announced
// to that server, because the others exist on every server and the sender has already served its own.
func (a *Account) DeliverFrom(out *Batch, from Source, to, subj, reply string, hdr, data []byte, plain bool, queues []string) (delivered int) {
	return a.deliver(out, nil, from, to, subj, reply, hdr, data, plain, queues)
}

func (a *Account) deliver(out *Batch, t *msgtrace.Trace, from Source, to, subj, reply string, hdr, data []byte, plain bool, queues []string) (delivered int) {
	f := out.push()
	defer out.pop(f)
	to, f.msg = addressed(to, subj, reply, hdr, data)
	f.msg.Account, f.msg.Out, f.msg.Trace, f.msg.Content = a, out, t, from.Content
	f.msg.Class = from.Class
	a.broker.classify(&f.msg)
	if from.Cluster != "" {
		f.msg.origin.beyond = &Beyond{Cluster: from.Cluster}
	}
	a.subs.Match(to, &f.found)
	d := &f.delivery
	*d = delivery{batch: out, msg: &f.msg, to: to, arrived: true, plain: f.found.Plain}
	if plain {
		delivered = d.sendPlain(f.found.Plain) + f.far.plan(d, f.found.Plain)
	}
	for _, q := range queues {
		if members := f.found.Group(q); d.sendOne(members) || f.far.planOne(d, q, members) {
			delivered++
		}
	}
	f.far.forward(d)
	return delivered
}

// copies are the servers that a message goes to, each once.
type copies []farCopy

type farCopy struct {
	remote Remote
	plain  bool
	queues []string
}

// to returns the copy for a server.
func (c *copies) to(r Remote) *farCopy {
	for i := range *c {
		if (*c)[i].remote == r {
			return &(*c)[i]
		}
	}
	*c = append(*c, farCopy{remote: r})
	return &(*c)[len(*c)-1]
}

func (c *copies) forward(d *delivery) {
	if len(*c) == 0 {
		return
	}
	m, reply := d.msg, d.msg.Reply
	m.Reply = d.replyAddress()
	to := Address(d.to, m.reach)
	for _, far := range *c {
		if m.Trace != nil {
			forwardTraced(far, to, m)
			continue
		}
		far.remote.Forward(m.Account, to, m, far.plain, far.queues)
	}
	m.Reply = reply
	clear(*c)
	*c = (*c)[:0]
}

// plan notes the servers that plain subscriptions are on and returns how many there are.
func (c *copies) plan(d *delivery, plain [][]*Sub) (n int) {
	for _, list := range plain {
		for _, s := range list {
			if s.remote == nil || !d.passes(s) {
				continue
			}
			far := c.to(s.remote)
			if !far.plain {
				far.plain = true
				n++
			}
		}
	}
	return n
}

// planOne notes a server with members of a queue group, any one of them, and reports whether there is
// one.
func (c *copies) planOne(d *delivery, g string, members []*Sub) bool {
	if len(members) == 0 {
		return false
	}
	var chosen *Sub
	ordered := strings.HasPrefix(g, ClusterQueuePrefix)
	first := rand.IntN(len(members))
	for i := range members {
		s := members[(first+i)%len(members)]
		if s.remote == nil || s.closed.Load() || chosen != nil && chosen.serial < s.serial || !d.passes(s) {
			continue
		}
		if chosen = s; !ordered {
			break
		}
	}
	if chosen == nil {
		return false
	}
	far := c.to(chosen.remote)
	far.queues = append(far.queues, g)
	return true
}

// Interest of this server's own that others are to know.
type announcements struct {
	mu       sync.Mutex // Held while watchers are called, so that they hear of changes in order.
	counts   map[interest]int
	watchers []*func(i interest, on bool)
}

// interest is what is announced to other servers. The cluster is that at the far end of a leaf connection, if it is there.
type interest struct{ subject, queue, cluster string }

// announced reports whether other servers are to know of the subscription: it is a client's, or
// stands for a client's in another account, or was made for it.
func (s *Sub) announced() bool {
	for ; s != nil; s = s.shadowOf {
		if s.client != nil || s.wide || s.leaf() {
			return true
		}
	}
	return false
}

// leaf reports whether the subscription is at the far end of a leaf connection of this server, which is the hub of it.
func (s *Sub) leaf() bool { return s.direct && !s.beyond.Hub }

// WatchLocal calls fn for each subject and queue that other servers are to know of, now and as the
// first subscription to it comes or the last one goes. Calls follow one another in the order of the
// changes; fn must neither block nor subscribe.
func (a *Account) WatchLocal(fn func(subj, queue string, on bool)) (cancel func()) {
	return a.announcements.watch(func(i interest, on bool) {
		if i.cluster == "" {
			fn(i.subject, i.queue, on)
		}
	})
}

// WatchLeaves is WatchLocal for interest at the far end of leaf connections, with the cluster that is there.
func (a *Account) WatchLeaves(fn func(subj, queue, cluster string, on bool)) (cancel func()) {
	return a.announcements.watch(func(i interest, on bool) {
		if i.cluster != "" {
			fn(i.subject, i.queue, i.cluster, on)
		}
	})
}

func (n *announcements) watch(fn func(i interest, on bool)) (cancel func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := range n.counts {
		fn(i, true)
	}
	n.watchers = append(n.watchers, &fn)
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		for i, w := range n.watchers {
			if w == &fn {
				n.watchers = append(n.watchers[:i:i], n.watchers[i+1:]...)
				return
			}
		}
	}
}

// announce counts a subscription that came (1) or went (-1).
func (a *Account) announce(s *Sub, by int) {
	if !s.announced() {
		return
	}
	key := interest{subject: s.subject, queue: s.queue}
	if s.leaf() {
		key.cluster = s.beyond.Cluster
	}
	a.announcements.count(key, by)
}

// count adds by to the subscriptions with an interest, and notifies the watchers of the first and of the last.
func (n *announcements) count(key interest, by int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.counts == nil {
		n.counts = make(map[interest]int)
	}
	was := n.counts[key]
	if n.counts[key] = was + by; was+by == 0 {
		delete(n.counts, key)
	}
	// An inbox gets a second subscription when its client reconnects before the old connection is closed. It is announced
	// again, because the other servers must learn that messages may have been lost.
	if was == 0 || was+by == 0 || by > 0 && key.queue == "" && (strings.HasPrefix(key.subject, "_INBOX.") || hasUniqueToken(key.subject)) {
		for _, fn := range n.watchers {
			(*fn)(key, by > 0)
		}
	}
}
