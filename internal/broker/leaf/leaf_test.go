package leaf

import (
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	testport "github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/wait"
)

// end is a server that has only a broker and leaf connections.
type end struct {
	*Service
	t    *testing.T
	name string
	a    *broker.Account
	log  *lines
}

type lines struct {
	mu  sync.Mutex
	all strings.Builder
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all.Write(p)
}

func (l *lines) has(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.all.String(), text)
}

func authenticator(t *testing.T, o auth.Options) *auth.Authenticator {
	t.Helper()
	a, err := auth.New(o)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func sessions(t *testing.T, o auth.Options) *auth.Sessions {
	t.Helper()
	return auth.NewSessions(authenticator(t, o))
}

// open starts a server that listens for leaf nodes and dials the given hubs.
func open(t *testing.T, name string, change func(*Options), to ...*end) *end {
	t.Helper()
	e := &end{t: t, name: name, log: new(lines)}
	b := broker.New()
	e.a = b.Account(broker.GlobalAccount)
	var last atomic.Uint64
	o := Options{
		NewKeyGuard: func(a *broker.Account, deny []string) KeyGuard { return new(authz.NewLink(a, deny)) },
		Broker:      b, Sessions: sessions(t, auth.Options{}), Logger: slog.New(slog.NewTextHandler(e.log, nil)), NextID: func() uint64 { return last.Add(1) },
		ServerID: "ID" + name, ServerName: name, Reconnect: 20 * time.Millisecond,
		Listen: &Listen{Host: "127.0.0.1", On: func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") }},
	}
	for _, other := range to {
		o.Remotes = append(o.Remotes, Remote{URLs: []*url.URL{other.url()}})
	}
	if change != nil {
		change(&o)
	}
	e.Service = New(o)
	if err := e.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		e.Close()
		if t.Failed() {
			t.Logf("log of %s:\n%s", name, e.log.all.String())
		}
	})
	return e
}

func (e *end) url() *url.URL { return &url.URL{Scheme: "nats-leaf", Host: e.Addr().String()} }

// inbox is a subscription that records its messages. Other servers see it as a client's.
type inbox struct {
	sub *broker.Sub
	mu  sync.Mutex
	got []string
}

func (e *end) subscribe(subj, queue string) *inbox {
	i := new(inbox)
	i.sub = e.a.SubscribeWide(subj, queue, func(m *broker.Msg) {
		i.mu.Lock()
		i.got = append(i.got, strings.TrimSpace(fmt.Sprintf("%s %s%s %s", m.Bears, m.Header, m.Data, m.Reply)))
		i.mu.Unlock()
	})
	return i
}

func (i *inbox) all() []string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.got)
}

// awaitInterest waits until the subject has a subscriber.
func (e *end) awaitInterest(subj string) {
	e.t.Helper()
	eventually(e.t, e.name+" has interest in "+subj, func() bool { return e.a.Interest(subj, "") })
}

// awaitAllInterest waits until e knows of all subscriptions that the other server has now. A new connection announces the existing ones in any
// order and later ones in sequence: the first marker shows that it is up, the second that the announcement is complete.
func (e *end) awaitAllInterest(other *end) {
	e.t.Helper()
	for _, marker := range []string{"first.of." + other.name, "second.of." + other.name} {
		other.subscribe(marker, "")
		e.awaitInterest(marker)
	}
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	wait.True(t, what, ok)
}

// expect waits for exactly these messages.
func (i *inbox) expect(t *testing.T, want ...string) {
	t.Helper()
	eventually(t, fmt.Sprint(want), func() bool { return len(i.all()) >= len(want) })
	if got := i.all(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMessagesBothWays(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", nil, hub)
	at, far := edge.subscribe("to.edge", ""), hub.subscribe("to.hub", "")
	edge.awaitInterest("to.hub")
	hub.awaitInterest("to.edge")
	hub.a.Publish(nil, "to.edge", "answer.here", []byte("NATS/1.0\r\n\r\n"), []byte("hello"))
	edge.a.Publish(nil, "to.hub", "", nil, []byte("hello, too"))
	at.expect(t, "to.edge NATS/1.0\r\n\r\nhello answer.here")
	far.expect(t, "to.hub hello, too")

	far.sub.Close()
	eventually(t, "no interest any more", func() bool { return !edge.a.Interest("to.hub", "") })
}

// A message goes to one member of a queue group, and local members are preferred.
func TestQueueGroups(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", nil, hub)
	far, other, tap := hub.subscribe("work", "q"), hub.subscribe("work", "q"), hub.subscribe("work", "")
	edge.awaitAllInterest(hub)
	const n = 20
	for i := range n {
		edge.a.Publish(nil, "work", "", nil, []byte{byte('a' + i)})
	}
	eventually(t, "all messages", func() bool { return len(tap.all()) == n && len(far.all())+len(other.all()) >= n })
	if len(far.all())+len(other.all()) != n {
		t.Errorf("the group of the hub got %d and %d messages of %d", len(far.all()), len(other.all()), n)
	}
	near := edge.subscribe("work", "q")
	edge.a.Publish(nil, "work", "", nil, []byte("near"))
	near.expect(t, "work near")
	eventually(t, "the plain one, too", func() bool { return len(tap.all()) == n+1 })
	if len(far.all())+len(other.all()) != n {
		t.Error("two members of a group got the same message")
	}
}

// A consumer delivery keeps its stored subject across the connection.
func TestDeliveredSubject(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", nil, hub)
	i := edge.subscribe("_INBOX.w", "")
	hub.awaitInterest("_INBOX.w")
	ack := "$JS.ACK.KV_b.c.1.5.5.1797723902919723856.0"
	hub.a.Deliver(nil, "_INBOX.w", "", "$KV.b.k", ack, nil, []byte("v"))
	i.expect(t, "$KV.b.k v "+ack)
}

// JetStream subjects without a domain stay local, even if the remote subscribes to them.
func TestLocalSubjectsDoNotCross(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", nil, hub)
	all := hub.subscribe(">", "")
	hub.subscribe("$KV.b.*", "")
	edge.awaitInterest("x")
	for _, subj := range []string{"$KV.b.k", "$JS.API.INFO", "$OBJ.b.C.x", "$SYS.REQ.USER.INFO", "x"} {
		edge.a.Publish(nil, subj, "", nil, nil)
	}
	all.expect(t, "x")
}

// Aliases are announced to the remote and resolved when a message arrives.
func TestAliases(t *testing.T) {
	hub := open(t, "hub", nil)
	hub.a.Alias([]broker.Mapping{{Source: "$JS.hub.API.>", To: []broker.Destination{{Subject: "$JS.API.>", Weight: 100}}}})
	edge := open(t, "edge", nil, hub)
	served := new(inbox)
	hub.a.Subscribe("$JS.API.INFO", "", func(m *broker.Msg) {
		served.mu.Lock()
		served.got = append(served.got, m.Subject)
		served.mu.Unlock()
		m.Respond(nil, []byte("from the hub"))
	})
	edge.awaitInterest("$JS.hub.API.INFO")
	answer := edge.subscribe("_INBOX.1", "")
	hub.awaitInterest("_INBOX.1")
	edge.a.Publish(nil, "$JS.hub.API.INFO", "_INBOX.1", nil, nil)
	answer.expect(t, "_INBOX.1 from the hub")
	served.expect(t, "$JS.API.INFO")

	hub.a.Alias(nil)
	eventually(t, "the name is gone", func() bool { return !edge.a.Interest("$JS.hub.API.INFO", "") })
}

// In a chain of three servers, the middle one propagates interest. A connection that closes a loop is detected.
func TestLoop(t *testing.T) {
	top := open(t, "top", nil)
	middle := open(t, "middle", nil, top)
	bottom := open(t, "bottom", nil, middle)
	high, low := top.subscribe("news", ""), bottom.subscribe("news", "")
	bottom.awaitAllInterest(top)
	top.awaitAllInterest(bottom)
	bottom.a.Publish(nil, "news", "", nil, []byte("1"))
	high.expect(t, "news 1")
	top.a.Publish(nil, "news", "", nil, []byte("2"))
	high.expect(t, "news 1", "news 2")
	low.expect(t, "news 1", "news 2")

	o := *top.options()
	o.Remotes = []Remote{{URLs: []*url.URL{bottom.url()}}}
	top.Reload(o)
	eventually(t, "the loop is found", func() bool { return top.log.has(errLoop) || middle.log.has(errLoop) || bottom.log.has(errLoop) })
}

// The leaf reconnects and announces its current interest.
func TestReconnect(t *testing.T) {
	at, err := testport.Address()
	if err != nil {
		t.Fatal(err)
	}
	listen := func(o *Options) { o.Listen.On = func() (net.Listener, error) { return net.Listen("tcp", at) } }
	hub := open(t, "hub", listen)
	edge := open(t, "edge", nil, hub)
	edge.subscribe("a", "")
	hub.awaitInterest("a")
	hub.Close()
	eventually(t, "the edge notices", func() bool { return len(edge.connections()) == 0 })
	edge.subscribe("b", "")
	again := open(t, "hub", listen)
	again.awaitInterest("a")
	again.awaitInterest("b")
}

// The permissions of the hub's user and the remote's deny lists both apply.
func TestPermissions(t *testing.T) {
	users := sessions(t, auth.Options{Users: []auth.User{{Name: "u", Password: "p", Permissions: &auth.Rules{
		Publish: auth.Subjects{Allow: []string{"up.>"}}, Subscribe: auth.Subjects{Deny: []string{"secret.>"}},
	}}}})
	hub := open(t, "hub", func(o *Options) { o.Sessions = users })
	edge := open(t, "edge", func(o *Options) {
		u := hub.url()
		u.User = url.UserPassword("u", "p")
		o.Remotes = []Remote{{URLs: []*url.URL{u}, DenyExports: []string{"up.private"}, DenyImports: []string{"noise"}}}
	})
	atHub, atEdge := hub.subscribe("*", ""), edge.subscribe("*", "")
	up := hub.subscribe("up.*", "")
	secret := edge.subscribe("secret.*", "")
	edge.awaitInterest("up.1")
	hub.awaitAllInterest(edge)
	for _, subj := range []string{"sideways", "up.private", "up.1"} {
		edge.a.Publish(nil, subj, "", nil, nil)
	}
	up.expect(t, "up.1")
	if got := atHub.all(); len(got) > 0 {
		t.Errorf("%q has reached the hub", got)
	}
	for _, subj := range []string{"secret.1", "noise", "open"} {
		hub.a.Publish(nil, subj, "", nil, nil)
	}
	eventually(t, "the open message", func() bool { return slices.Contains(atEdge.all(), "open") })
	if got := append(atEdge.all(), secret.all()...); slices.Contains(got, "secret.1") || slices.Contains(got, "noise") {
		t.Errorf("%q has reached the edge", got)
	}

	wrong := open(t, "wrong", nil, hub)
	eventually(t, "a refusal", func() bool { return wrong.log.has(errViolation) })
}

// A reload closes removed remotes and does not interrupt the others.
func TestReload(t *testing.T) {
	one, two := open(t, "one", nil), open(t, "two", nil)
	edge := open(t, "edge", nil, one)
	edge.subscribe("a", "")
	one.awaitInterest("a")
	first := edge.connections()[0]
	o := *edge.options()
	o.Remotes = append(slices.Clone(o.Remotes), Remote{URLs: []*url.URL{two.url()}})
	edge.Reload(o)
	two.awaitInterest("a")
	if edge.connections()[0] != first {
		t.Error("the first connection was interrupted")
	}
	o.Remotes = o.Remotes[1:]
	edge.Reload(o)
	eventually(t, "the first remote goes", func() bool { return !one.a.Interest("a", "") })
}

// Each edge server receives the messages for its own clients, but only one stores a message or answers a request.
func TestClusterAtTheEdge(t *testing.T) {
	hub := open(t, "hub", nil)
	var stored atomic.Int64
	var clients []*inbox
	for _, name := range []string{"e1", "e2", "e3"} {
		edge := open(t, name, func(o *Options) { o.Cluster = "edge" }, hub)
		edge.a.Alias([]broker.Mapping{{Source: "$JS.edge.API.>", To: []broker.Destination{{Subject: "$JS.API.>", Weight: 100}}}})
		edge.a.Subscribe("orders.*", "", func(*broker.Msg) { stored.Add(1) })
		edge.a.Subscribe("$JS.API.INFO", "", func(*broker.Msg) { stored.Add(1) })
		clients = append(clients, edge.subscribe("orders.*", ""))
		hub.awaitAllInterest(edge)
	}
	hub.a.Publish(nil, "orders.1", "", nil, nil)
	hub.a.Publish(nil, "$JS.edge.API.INFO", "", nil, nil)
	for _, c := range clients {
		c.expect(t, "orders.1")
	}
	eventually(t, "both were served", func() bool { return stored.Load() >= 2 })
	if n := stored.Load(); n != 2 {
		t.Errorf("two messages were served %d times", n)
	}
}

// A request can arrive before this server learns of its subscriber on another server.
func TestRequestBeforeInterest(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", func(o *Options) { o.Cluster = "edge" }, hub)
	edge.a.Alias([]broker.Mapping{{Source: "$JS.edge.API.>", To: []broker.Destination{{Subject: "$JS.API.>", Weight: 100}}}})
	hub.awaitInterest("$JS.edge.API.NEXT")
	answer := hub.subscribe("_INBOX.1", "")
	edge.awaitInterest("_INBOX.1")
	hub.a.Publish(nil, "$JS.edge.API.NEXT", "_INBOX.1", nil, []byte("x"))
	eventually(t, "the request", func() bool { return edge.connections()[0].inMsgs.Load() == 1 })
	edge.a.SubscribeWide("$JS.API.NEXT", "", func(m *broker.Msg) { m.Respond(nil, m.Data) })
	answer.expect(t, "_INBOX.1 x")
}

// A user cannot reach a forbidden subject by naming it as the reply subject of a request to another cluster.
func TestReplyRestrictedToUser(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", nil, hub)
	hub.a.SubscribeWide("ask", "", func(m *broker.Msg) { m.Respond(nil, []byte("answer")) })
	edge.awaitInterest("ask")
	other := edge.subscribe("orders.1", "") // Not a connection of that user.
	hub.awaitAllInterest(edge)
	edge.a.Publish(nil, "ask", broker.Address("orders.1", broker.ReachUser("bob")), nil, nil)
	edge.a.Publish(nil, "ask", "orders.1", nil, nil)
	other.expect(t, "orders.1 answer")
}

// An account's limit on leaf nodes is enforced.
func TestConnectionLimit(t *testing.T) {
	one := sessions(t, auth.Options{Accounts: map[string]auth.Limits{auth.GlobalAccount: {LeafNodes: 1}}})
	hub := open(t, "hub", func(o *Options) { o.Sessions = one })
	first := open(t, "first", nil, hub)
	first.subscribe("a", "")
	hub.awaitInterest("a")
	second := open(t, "second", nil, hub)
	eventually(t, "a refusal", func() bool { return second.log.has(auth.ErrTooManyConnections.Error()) })
	namesake := open(t, "first", func(o *Options) { o.Cluster = "other" }, hub)
	eventually(t, "a refusal of another server with that name", func() bool { return namesake.log.has(auth.ErrTooManyConnections.Error()) })
}

// A request that must stay local has no responder, even if the remote subscribes to everything.
func TestLocalRequestHasNoResponder(t *testing.T) {
	hub := open(t, "hub", nil)
	edge := open(t, "edge", nil, hub)
	hub.subscribe(">", "")
	edge.awaitInterest("x")
	if n := edge.a.Publish(nil, "$JS.API.STREAM.INFO.none", "_INBOX.1", nil, nil); n != 0 {
		t.Errorf("%d subscriptions took a request to the API of this server", n)
	}
}

// When its hub server stops, a leaf connects to the next one without the reconnect delay.
func TestHubFailover(t *testing.T) {
	one, two := open(t, "one", nil), open(t, "two", nil)
	edge := open(t, "edge", func(o *Options) {
		o.Reconnect = time.Hour
		o.Remotes = []Remote{{URLs: []*url.URL{one.url(), two.url()}, NoRandomize: true, DialTimeout: time.Minute, FirstInfo: time.Minute}}
	})
	edge.subscribe("a", "")
	one.awaitInterest("a")
	one.Close()
	two.awaitInterest("a")
}
