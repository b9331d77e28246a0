package jetstream

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/tenant"
)

// apiPrefix begins the subjects of all requests.
const apiPrefix = "$JS.API."

// route is one kind of request.
type route struct {
	subject string // behind apiPrefix, with wildcards
	kind    string // of the reply's type
	handle  func(*call)
	// failed shapes the reply of a refusal where it is more than the header.
	failed func(api.Header) any
	// decides is set where the meta group decides whether the stream exists, not this server.
	decides bool
	reads   bool // it changes nothing
	values  bool // a successful reply has stored values, so it stays out of the audit advisory
	system  bool // it is for the system account alone
	also    bool // it is for the system account, too, which has no streams of its own
	servers bool // it is for other servers alone
}

// stream is the position of the stream's name in the subject, -1 if there is none.
func (r *route) stream() int {
	if r.decides {
		return -1
	}
	return slices.Index(strings.Split(r.subject, "."), "*")
}

// Requests that belong to a stream or a consumer there is (DIRECT.GET, CONSUMER.MSG.NEXT) are not
// here: they have subscriptions of their own, so that a request to one there is not finds no
// responders.
func routes() []route {
	return slices.Concat(accountRoutes(), streamRoutes(), consumerRoutes(), clusterRoutes(), moveRoutes(), upgradeRoutes(), leaseRoutes(), pastRoutes())
}

// call is one request. What it holds may be kept.
type call struct {
	svc     *Service
	account *account
	limits  api.AccountLimits
	route   *route
	tokens  []string // of the subject, behind apiPrefix
	reply   string
	by      authz.Sender    // the client that sent the request; unused if another server forwarded it
	via     *forward.Origin // the server that sent the request here, which gets the reply; nil for a client of ours
	body    []byte
	head    []byte // header of the reply, unless it is a refusal
	telling bool   // the reply is to tell which stream it is about, see consumerCall.identify
	refused bool   // the reply is a refusal

	conflicts int // how often an update has been repeated

	request authz.Request // the authorized request; a forwarded call has only its Restriction
}

// subscribe listens for requests of the account.
func (a *account) subscribe() {
	all := routes()
	for i := range all {
		r := &all[i]
		if r.servers || r.system && a.broker != a.broker.Broker().System() {
			continue
		}
		a.subs = append(a.subs, a.broker.Subscribe(apiPrefix+r.subject, "", func(m *broker.Msg) { a.dispatch(r, m) }))
	}
	if d := a.svc.opts.Domain; d != "" {
		a.broker.Alias(domainNames(d))
	}
}

// domainNames are the subjects that clients with a domain use: requests with the domain in the prefix, and
// writes to buckets with the whole prefix in front.
func domainNames(domain string) (names []broker.Mapping) {
	prefix := "$JS." + domain + ".API."
	for _, m := range [][2]string{{kv.AllBuckets, kv.AllBuckets}, {"$OBJ.>", "$OBJ.>"}, {">", apiPrefix + ">"}} {
		names = append(names, broker.Mapping{Source: prefix + m[0], To: []broker.Destination{{Subject: m[1], Weight: 100}}})
	}
	return names
}

// dispatch runs on the publisher's goroutine.
func (a *account) dispatch(r *route, m *broker.Msg) {
	c := &call{
		svc: a.svc, account: a, route: r,
		tokens:  strings.Split(strings.TrimPrefix(m.Subject, apiPrefix), "."),
		reply:   m.Reply,
		body:    bytes.Clone(m.Data),
		by:      a.svc.senderOf(m),
		telling: header.Get(m.Header, mirror.HdrIdentity) != nil,
	}
	defer c.contain()
	var enabled bool
	if c.limits, enabled = a.limits(); !enabled && !r.system && !(r.also && a.broker == a.broker.Broker().System()) {
		switch {
		case a.broker.Imported(m.Subject): // The account that exports its API answers.
		case a.broker.ServedByLeaf(m.Subject): // The hub answers, because default_js_domain is empty.
		case a.broker.Imported(apiPrefix + "INFO"): // It does not export this part of it.
			a.noResponders(m)
		default:
			c.refuse(api.ErrNotEnabledForAccount)
		}
		return
	}
	if err := a.svc.checkLevel(m); err != nil {
		c.refuse(err)
		return
	}
	if a.svc.cluster.Meta() == nil {
		c.refuse(api.ErrUnavailable) // This server does not belong to its cluster yet.
		return
	}
	if c.authorize(m) {
		c.again()
	}
}

// checkLevel refuses a message whose sender asks for a higher level.
func (s *Service) checkLevel(m *broker.Msg) *api.Error {
	asked := header.Get(m.Header, api.RequiredLevelHeader)
	if len(asked) == 0 {
		return nil
	}
	return api.CheckLevel(asked, s.Level())
}

// whenKnown calls fn immediately if this server has the stream that the request names. Otherwise it first confirms that
// the stream does not exist, because it may not be open yet after a start, or this server may lag behind the meta
// group. It refuses the request if the stream is still being restored.
func (c *call) whenKnown(token int, fn func()) {
	account := c.account.broker.Name()
	if token < 0 {
		fn()
		return
	}
	if cs := c.svc.cluster.Stream(account, c.tokens[token]); cs != nil && !c.blockedBy(cs) {
		fn()
		return
	}
	c.svc.cluster.FindStream(account, c.tokens[token], func(cs *cluster.Stream, err error) {
		defer c.contain()
		switch {
		case err != nil:
			c.refuse(api.ErrUnavailable)
		case c.blockedBy(cs):
			c.refuse(errIncomplete)
		default:
			fn()
		}
	})
}

// noResponders answers as if nobody had subscribed to the request's subject.
func (a *account) noResponders(m *broker.Msg) {
	if m.Reply != "" {
		a.broker.Publish(m.Out, m.Reply, "", header.Status("503"), nil)
	}
}

// respond sends a reply. A call counts when it is answered.
func (c *call) respond(body any) {
	if c.via == nil {
		c.account.total.Add(1)
	}
	b, err := encodeReply(body)
	if err != nil {
		// Stored data may hold a value that JSON cannot, such as a time out of range. The outcome stays unknown.
		c.svc.log.Error("Cannot encode an API reply", "account", c.account.broker.Name(), "subject", c.subject(), "error", err)
		return
	}
	if c.via != nil {
		c.respondFar(b)
		return
	}
	c.answer(b)
}

func encodeReply(body any) ([]byte, error) {
	if page, ok := body.(*api.RangeResponse); ok {
		return page.Encode()
	}
	return json.Marshal(body)
}

// answer gives a client of this server what it asked for.
func (c *call) answer(b []byte) {
	if c.reply != "" {
		c.account.broker.Publish(nil, c.reply, "", c.head, b)
	}
	c.audit(b)
}

// header begins a reply that is no refusal.
func (c *call) header() api.Header {
	h := api.ReplyHeader(c.route.kind)
	h.Partial = c.request.Keys != nil
	return h
}

// success is the reply of calls that have nothing else to say.
func (c *call) success() { c.respond(&api.SuccessResponse{Header: c.header(), Success: true}) }

// refuse sends a refusal.
func (c *call) refuse(err *api.Error) {
	if c.refused, c.head = true, nil; c.via == nil {
		c.account.errors.Add(1)
	}
	h := c.header()
	h.Error = err
	if c.route.failed != nil {
		c.respond(c.route.failed(h))
		return
	}
	c.respond(&api.SuccessResponse{Header: h})
}

// failed answers a command that has no result, if it may be answered.
func (c *call) failed(err error) {
	if refused := cluster.Refusal(err); refused != nil {
		c.refuse(refused)
	}
}

// failedBy does the same for a command to a stream.
func (c *call) failedBy(cs *cluster.Stream, err error) {
	if refused := cs.Refusal(err); refused != nil {
		c.refuse(refused)
	}
}

// decode reads the body strictly and reports whether that went well; if not it is answered.
func (c *call) decode(into any) bool {
	if err := api.Decode(c.body, into); err != nil {
		c.refuse(err)
		return false
	}
	return true
}

// decodeOptional is decode for calls that take anything but an object for no request at all.
func (c *call) decodeOptional(into any) bool {
	return !api.IsObject(c.body) || c.decode(into)
}

// empty reports whether the body is an empty request; if not it is answered.
func (c *call) empty() bool {
	if !api.EmptyRequest(c.body) {
		c.refuse(api.ErrNotEmptyRequest)
		return false
	}
	return true
}

// name is the last token of the subject: the stream, or the consumer.
func (c *call) name() string { return c.tokens[len(c.tokens)-1] }

// find gives the stream of that name; if there is none it is answered.
func (c *call) find(name string) *cluster.Stream {
	cs := c.svc.cluster.Stream(c.account.broker.Name(), name)
	if cs == nil {
		c.refuse(api.ErrStreamNotFound)
	}
	return cs
}

// propose offers a command to a stream's leader; done gets its result unless that is a refusal or
// there is none, which are answered.
func (c *call) propose(cs *cluster.Stream, command []byte, done func(*stream.Result)) {
	c.proposeOr(cs, command, done, func(err error) { c.failedBy(cs, err) })
}

// proposeOr is propose with a function that answers if the command has no result.
func (c *call) proposeOr(cs *cluster.Stream, command []byte, done func(*stream.Result), failed func(error)) {
	cs.Propose(command, cluster.WaiterFunc(func(result any, err error) {
		defer c.contain()
		if err != nil {
			failed(err)
			return
		}
		r := result.(*stream.Result)
		if r.Err != nil {
			c.refuse(r.Err)
			return
		}
		done(r)
	}))
}

// broken answers a call whose stream could not be read: that is never taken for something not there.
func (c *call) broken(cs *cluster.Stream, err error) {
	c.svc.log.Error("Failed to read a stream", "account", cs.Account(), "stream", cs.Name(), "error", err)
	c.refuse(api.ErrStreamOffline)
}

// tenant returns the resources of the caller's account.
func (c *call) tenant() *tenant.Account { return c.svc.tenants.Get(c.account.broker.Name()) }

// later runs fn on a worker. It may be called by any goroutine.
func (c *call) later(fn func()) {
	if !c.tenant().Requests.Do(len(c.body), func(*broker.Batch) { c.contained(fn)() }) {
		c.svc.announce.callDropped()
		c.refuse(api.ErrTooManyRequests)
	}
}

// readMeta runs fn on a worker once the local meta machine shows every decision that was acknowledged
// before.
func (c *call) readMeta(fn func(*meta.Machine)) {
	c.svc.cluster.ReadMeta(func(err error) {
		if err != nil {
			c.refuse(api.ErrUnavailable)
			return
		}
		c.later(func() { fn(c.svc.cluster.Meta()) })
	})
}

// read runs fn on a worker once the local machine of the stream shows every write that was
// acknowledged before.
func (c *call) read(cs *cluster.Stream, fn func(*stream.Stream)) {
	cs.ReadIndex(func(err error) {
		m := cs.Machine()
		if err == nil && m == nil {
			err = cluster.ErrUnavailable
		}
		if err != nil {
			c.readFailed(cs)
			return
		}
		c.later(func() { fn(m) })
	})
}

// readFailed goes on with a request for which the replica here could not be read.
func (c *call) readFailed(cs *cluster.Stream) {
	switch {
	case cs.Gone():
		c.again()
	case cs.Leaving():
		c.afterLeaving(cs)
	default:
		c.refuse(api.ErrUnavailable) // A read has no effect: it is safe to say so, whatever happened.
	}
}

// changed answers a change that has nothing to tell.
func (c *call) changed(err error) {
	if err != nil {
		c.failed(err)
		return
	}
	c.success()
}

// findCurrent passes a stream of any account to fn, once this server has caught up with the meta group. It replies with
// an error if there is no such stream.
func (c *call) findCurrent(account, name string, fn func(*cluster.Stream)) {
	c.svc.cluster.FindStream(account, name, func(cs *cluster.Stream, err error) {
		switch {
		case err != nil:
			c.unavailable()
		case cs == nil:
			c.refuse(api.ErrStreamNotFound)
		default:
			fn(cs)
		}
	})
}

// decodeRequired is like decode, but refuses an empty request.
func (c *call) decodeRequired(into any) bool {
	if api.EmptyRequest(c.body) {
		c.refuse(api.ErrBadRequest)
		return false
	}
	return c.decode(into)
}
