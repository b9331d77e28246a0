package broker

// In this file, a service is the internal subscription of a stream or of the JetStream API. Services are not announced
// to other servers, because every server with JetStream has its own. A server without JetStream relays matching
// messages to one server that has it; see package routes.

func (s *Sub) isService() bool { return s.fn != nil && s.queue == "" && !s.announced() }

// WatchServices reports to fn the subjects that streams and the JetStream API listen on, first the current ones and
// then each change. The rules for fn are those of WatchLocal.
func (a *Account) WatchServices(fn func(subj string, on bool)) (cancel func()) {
	return a.services.watch(func(i interest, on bool) { fn(i.subject, on) })
}

// countService counts, per subject, the internal subscriptions that serve streams and the JetStream API. It is called
// with 1 for an added subscription and -1 for a removed one.
func (a *Account) countService(s *Sub, by int) {
	if s.isService() {
		a.services.count(interest{subject: s.subject}, by)
	}
}

// NewStandIn returns a local stand-in for a client that is connected to another server. It carries that client's
// account and permissions, cannot receive messages, and is not counted as a connection.
func NewStandIn(a *Account, id Identity, t Traits, leaf bool) *Client {
	c := &Client{leaf: leaf, gone: true}
	c.state.Store(&state{account: a, identity: id, traits: t, own: ReachUser(id.User)})
	return c
}

// DeliverToServices takes a message that another server has relayed and delivers it to the matching stream and
// JetStream API subscriptions. It returns how many received it. A subscription is skipped if selected returns false for
// its subject. Only the exported fields of m are used. If the Guard refuses the message, it replies with that refusal
// and returns 1.
func (a *Account) DeliverToServices(out *Batch, m *Msg, selected func(subj string) bool) (delivered int) {
	if guard := a.broker.Guard; guard != nil && m.Client != nil {
		if v := guard.AdmitRelayed(m.Client, a, m.Subject, m.Header, m.Data); v.Refused {
			if m.Reply != "" {
				a.PublishPrivate(out, m.Reply, "", v.Header, v.Data)
			}
			return 1
		}
	}
	f := out.push()
	defer out.pop(f)
	a.subs.Match(m.Subject, &f.found)
	for _, list := range f.found.Plain {
		for _, s := range list {
			if s.isService() && !s.closed.Load() && selected(s.subject) {
				f.msg = Msg{
					Account: a, Client: m.Client, Subject: m.Subject, Bears: m.Bears, Reply: m.Reply, Header: m.Header, Data: m.Data, Out: out,
					answerTo: m.Reply,
				}
				s.fn(&f.msg)
				delivered++
			}
		}
	}
	return delivered
}
