package broker

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/subject"
)

// Account is a space of subjects of its own: nothing passes between two accounts unless one
// exports and the other imports it.
type Account struct {
	name    string
	broker  *Broker
	subs    subject.Trie[*Sub]
	watches subject.Trie[*watch] // Keyed by the watched subject.
	detours subject.Trie[*Sub]   // the subscriptions that have Sub.leadsTo
	clients atomic.Int64
	work    atomic.Int64 // unfinished, in all of the account's WorkQueues
	unread  unreadBudget
	imports imports
	answers answers
	names   struct{ mapped, aliases atomic.Pointer[[]mappingTo] } // See Map and Alias.

	announcements announcements
	services      announcements // See WatchServices.
	observed      atomic.Bool
	observers     observers
	hidden        hiddenReplies

	defaultDomains sync.Map // see SetDefaultDomain

	traceTo atomic.Pointer[traceTo] // See TraceTo.
}

func newAccount(b *Broker, name string) *Account { return &Account{name: name, broker: b} }

// Name is the name of the account.
func (a *Account) Name() string { return a.name }

// Broker is the broker the account belongs to.
func (a *Account) Broker() *Broker { return a.broker }

// Clients is the number of client connections bound to the account.
func (a *Account) Clients() int { return int(a.clients.Load()) }

// Subscriptions is the number of subscriptions in the account, internal ones included.
func (a *Account) Subscriptions() int { return a.subs.Len() }

// Subscribe makes an internal subscription. fn runs on the publisher's goroutine and must not
// block. The subject must be valid.
func (a *Account) Subscribe(subj, queue string, fn func(*Msg)) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, fn: fn}
	a.insert(s)
	return s
}

// insert and remove keep the trie and tell the watches that look at the subject.
func (a *Account) insert(s *Sub) { a.insertWith(s, a.interestChanged) }
func (a *Account) remove(s *Sub) { a.removeWith(s, a.interestChanged) }

func (a *Account) insertWith(s *Sub, changed func(subj string)) {
	if s.leadsTo != nil {
		a.detours.Insert(s.subject, s.queue, s)
	}
	a.subs.Insert(s.subject, s.queue, s)
	a.broker.counters.inserts.Add(1)
	a.announce(s, 1)
	a.countService(s, 1)
	a.observe(s, true)
	if s.remote != nil || s.announced() {
		a.DoubtDeliveries(s.subject)
	}
	changed(s.subject)
	if a.imports.any.Load() {
		a.shadow(s)
	}
}

func (a *Account) removeWith(s *Sub, changed func(subj string)) {
	if !a.subs.Remove(s.subject, s.queue, s) {
		return
	}
	if s.leadsTo != nil {
		a.detours.Remove(s.subject, s.queue, s)
	}
	a.broker.counters.removes.Add(1)
	a.announce(s, -1)
	a.countService(s, -1)
	a.observe(s, false)
	changed(s.subject)
	if a.imports.any.Load() {
		a.unshadow(s)
	}
}

// Publish routes a message as a client's publish would be, to client and internal subscriptions,
// and returns how many took it. With a nil out it is flushed before Publish returns.
func (a *Account) Publish(out *Batch, subj, reply string, hdr, data []byte) (delivered int) {
	return a.Deliver(out, subj, "", subj, reply, hdr, data)
}

// Deliver sends a message to the subscriptions that match `to`, while the message bears subj. With
// queue "" it goes to all plain subscriptions and one member of each queue group, otherwise to one
// member of that queue group only. With a nil out it is flushed before Deliver returns. Both may be an Address.
func (a *Account) Deliver(out *Batch, to, queue, subj, reply string, hdr, data []byte) (delivered int) {
	to, m := addressed(to, subj, reply, hdr, data)
	return a.send(out, to, queue, m)
}

func (a *Account) send(out *Batch, to, queue string, m Msg) (delivered int) {
	if out == nil {
		out = new(Batch)
		defer out.Flush()
	}
	return out.route(a, nil, to, queue, m, false)
}

// Interest reports whether a message to the subject, or Address, would find a subscription; with a queue, whether
// it would find a member of that queue group.
func (a *Account) Interest(to, queue string) bool {
	subj, reach := SplitAddress(to)
	if queue == "" && reach == ReachAll {
		return a.subs.Has(subj)
	}
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	if queue != "" {
		return slices.ContainsFunc(r.Group(queue), reach.includes)
	}
	for _, g := range r.Groups {
		r.Plain = append(r.Plain, g.Members)
	}
	return slices.ContainsFunc(r.Plain, func(list []*Sub) bool { return slices.ContainsFunc(list, reach.includes) })
}

// Binds reports whether a push consumer with the given deliver subject, or Address, and deliver group has a subscriber.
// As on nats-server, a client's wildcard does not count, here or on any other server: it observes the deliveries, but the
// consumer must wait for its own client. Nor does that of a stream. The wildcard of a service import counts.
func (a *Account) Binds(to, queue string) bool { return a.binds(to, queue, false) }

// BindsOrStores is Binds for a consumer that may be meant to feed a stream, so a stream's wildcard counts too. A stream
// that records inboxes is still only an observer.
func (a *Account) BindsOrStores(to, queue string) bool { return a.binds(to, queue, true) }

func (a *Account) binds(to, queue string, streams bool) bool {
	subj, reach := SplitAddress(to)
	streams = streams && !strings.HasPrefix(subj, "_INBOX")
	binds := func(s *Sub) bool {
		internal, ofStream := s.remote == nil && s.shadowOf == nil && s.client == nil, s.traces
		return (s.subject == subj || internal && (streams || !ofStream)) && reach.includes(s)
	}
	r := matches.Get().(*subject.Result[*Sub])
	defer func() {
		clear(r.Plain) // The pool must not keep subscriptions alive.
		clear(r.Groups)
		matches.Put(r)
	}()
	a.subs.Match(subj, r)
	for _, g := range r.Groups {
		if (queue == "" || queue == g.Name) && slices.ContainsFunc(g.Members, binds) {
			return true
		}
	}
	return queue == "" && anySub(r.Plain, binds)
}

// matches keeps Binds, which runs for each watcher and change, from allocating.
var matches = sync.Pool{New: func() any { return new(subject.Result[*Sub]) }}

// Acts reports whether the server itself does something with messages to any subject of the pattern: a stream stores
// them, the API answers, or they go to another account.
func (a *Account) Acts(pattern string) (acts bool) {
	a.subs.Overlapping(pattern, func(s *Sub) { acts = acts || s.client == nil && s.remote == nil && s.shadowOf == nil })
	return acts
}

// Subscribed reports whether somebody has subscribed to exactly that subject, and not just to a wildcard.
func (a *Account) Subscribed(to string) bool {
	subj, _ := SplitAddress(to)
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	for _, list := range r.Plain {
		if slices.ContainsFunc(list, func(s *Sub) bool { return s.subject == subj }) {
			return true
		}
	}
	return false
}

// Imported reports whether messages on the subject pass to another account that exports a service.
func (a *Account) Imported(subj string) bool {
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	for _, list := range r.Plain {
		for _, s := range list {
			if s.relay != nil {
				return true
			}
		}
	}
	return false
}
