package broker

import "github.com/cleatkv/cleat/internal/subject"

// Series sends consecutive messages to one subject. If the only subscriber is a client or another server, as is usual for
// a watcher, the subscriber is looked up once instead of for each message. A subscription that is added later then
// misses the rest of the series. A Series must therefore carry only messages that existed when it was created, which a
// later subscriber cannot expect to receive.
type Series struct {
	account   *Account
	out       *Batch
	to, queue string
	sole      *Sub // nil: each message is routed
}

// SeriesTo starts a Series of messages to one subject and queue group. The arguments are those of Account.Deliver.
func (a *Account) SeriesTo(out *Batch, to, queue string) Series {
	s := Series{account: a, out: out, to: to, queue: queue}
	subj, reach := SplitAddress(to)
	if queue != "" || subject.HasEmptyToken(subj) {
		return s
	}
	f := out.push()
	defer out.pop(f)
	out.lookups, out.broker = out.lookups+1, a.broker
	a.subs.Match(subj, &f.found)
	if plain := f.found.Plain; len(f.found.Groups) == 0 && len(plain) == 1 && len(plain[0]) == 1 {
		if sub := plain[0][0]; (sub.client != nil || sub.remote != nil) && reach.includes(sub) {
			s.sole = sub
		}
	}
	return s
}

// Reaches reports whether the series sends its messages to the given subject and queue group.
func (s *Series) Reaches(to, queue string) bool {
	return s.out != nil && s.to == to && s.queue == queue
}

// Deliver sends the next message of the series. It acts like Account.DeliverAs with the series' subject and queue group.
func (s *Series) Deliver(class Class, subj, reply string, hdr, data []byte) {
	if s.sole == nil || s.sole.closed.Load() {
		s.account.DeliverAs(s.out, class, s.to, s.queue, subj, reply, hdr, data)
		return
	}
	f := s.out.push()
	f.delivery.to, f.msg = addressed(s.to, subj, reply, hdr, data)
	f.msg.Account, f.msg.Out, f.msg.Class = s.account, s.out, class
	f.delivery.batch, f.delivery.msg = s.out, &f.msg
	if s.sole.client != nil {
		s.sole.client.deliver(&f.delivery, s.sole)
	} else if f.delivery.passes(s.sole) {
		f.far.to(s.sole.remote).plain = true
		f.far.forward(&f.delivery)
	}
	s.out.pop(f)
}
