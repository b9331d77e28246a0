package leaf

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// rawLeaf speaks the protocol by hand, so it can send what a well-behaved leaf would filter out.
type rawLeaf struct {
	t  *testing.T
	nc net.Conn
	r  *bufio.Reader
}

// dialRaw connects as user u with password p. extra holds more fields for CONNECT.
func dialRaw(t *testing.T, hub *end, extra string) *rawLeaf {
	t.Helper()
	nc, err := net.Dial("tcp", hub.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(30 * time.Second))
	l := &rawLeaf{t, nc, bufio.NewReader(nc)}
	l.send(`CONNECT {"user":"u","pass":"p"%s}`, extra)
	l.sync()
	return l
}

func (l *rawLeaf) send(format string, args ...any) {
	l.t.Helper()
	if _, err := fmt.Fprintf(l.nc, format+"\r\n", args...); err != nil {
		l.t.Fatal(err)
	}
}

// sync waits until the hub has handled everything sent so far, and returns the message and error lines it sent.
func (l *rawLeaf) sync() (lines []string) {
	l.t.Helper()
	l.send("PING")
	for {
		line, err := l.r.ReadString('\n')
		switch line = strings.TrimSpace(line); {
		case err != nil:
			l.t.Fatalf("after %q: %v", lines, err)
		case line == "PONG":
			return lines
		case strings.HasPrefix(line, "LMSG "), strings.HasPrefix(line, "-ERR"):
			lines = append(lines, line)
		}
	}
}

// expectClose waits until the hub closes the connection, and checks that it sent the text.
func (l *rawLeaf) expectClose(text string) {
	l.t.Helper()
	if rest, err := io.ReadAll(l.r); err != nil || !strings.Contains(string(rest), text) {
		l.t.Errorf("got %q, %v; want %q and the end of the connection", rest, err, text)
	}
}

func withUser(t *testing.T, rules *auth.Rules, limits auth.Limits) auth.Options {
	t.Helper()
	return auth.Options{
		Users:    []auth.User{{Name: "u", Password: "p", Permissions: rules}},
		Accounts: map[string]auth.Limits{auth.GlobalAccount: limits},
	}
}

func hubWithUser(t *testing.T, rules *auth.Rules, limits auth.Limits) *end {
	t.Helper()
	return open(t, "hub", func(o *Options) { o.Sessions = sessions(t, withUser(t, rules, limits)) })
}

var publicOnly = &auth.Rules{Publish: auth.Subjects{Allow: []string{"pub.>"}}, Subscribe: auth.Subjects{Allow: []string{"pub.>"}}}

// importService lets a new account call the service svc of the hub's account, and returns both ends.
func importService(t *testing.T, hub *end) (caller *broker.Account, requests chan string) {
	t.Helper()
	b := hub.a.Broker()
	if err := b.Share(map[string]broker.Sharing{
		hub.a.Name(): {Exports: []broker.Export{{Service: true, Subject: "svc"}}},
		"B":          {Imports: []broker.Import{{Service: true, Account: hub.a.Name(), Subject: "svc"}}},
	}); err != nil {
		t.Fatal(err)
	}
	requests = make(chan string, 10)
	hub.a.SubscribeWide("svc", "", func(m *broker.Msg) { requests <- m.Reply })
	return b.Account("B"), requests
}

// No subscription gives a leaf the reply to another account's request, not even one to the exact subject.
func TestRepliesOfOtherAccounts(t *testing.T) {
	for name, rules := range map[string]*auth.Rules{"restricted": publicOnly, "unrestricted": nil} {
		t.Run(name, func(t *testing.T) {
			hub := hubWithUser(t, rules, auth.Limits{})
			caller, requests := importService(t, hub)
			answered := 0
			caller.Subscribe("inbox", "", func(*broker.Msg) { answered++ })
			caller.Publish(nil, "svc", "inbox", nil, nil)
			reply := <-requests

			l := dialRaw(t, hub, "")
			for _, pattern := range []string{">", "_R_.>", "_R_.*.*", reply[:strings.LastIndexByte(reply, '.')] + ".*", reply} {
				l.send("LS+ %s", pattern)
			}
			l.send("LMSG pub.claim %s 0\r\n", reply)
			l.sync()
			hub.a.Publish(nil, reply, "", nil, []byte("secret"))
			if got := l.sync(); len(got) > 0 || answered != 1 {
				t.Errorf("the leaf got %q, and the caller %d answers", got, answered)
			}
		})
	}
}

// A restricted leaf receives the replies to its own requests, and another leaf cannot subscribe to them.
func TestServiceRepliesOfRestrictedLeaves(t *testing.T) {
	hub := open(t, "hub", func(o *Options) {
		o.Sessions = sessions(t, auth.Options{Users: []auth.User{
			{Name: "u", Password: "p", Permissions: publicOnly}, {Name: "other", Password: "p", Permissions: publicOnly},
		}})
	})
	requests := make(chan string, 1)
	hub.a.SubscribeWide("pub.svc", "", func(m *broker.Msg) { requests <- m.Reply })
	owner, other := dialRaw(t, hub, ""), dialRaw(t, hub, `,"user":"other"`)
	other.send("LS+ _R_.EDGE.*")
	other.sync()
	owner.send("LS+ _R_.EDGE.*")
	owner.send("LMSG pub.svc _R_.EDGE.1 0\r\n")
	hub.a.Publish(nil, <-requests, "", nil, nil)
	if got := owner.sync(); !slices.Equal(got, []string{"LMSG _R_.EDGE.1 0"}) {
		t.Errorf("the requester got %q", got)
	}
	if got := other.sync(); len(got) > 0 {
		t.Errorf("another leaf got %q", got)
	}
}

// A restricted leaf can acknowledge only consumers that deliver to it, and does not see the acks of others.
func TestAcksOfRestrictedLeaf(t *testing.T) {
	hub := hubWithUser(t, publicOnly, auth.Limits{})
	own, foreign := hub.subscribe("$JS.ACK.S.own.>", ""), hub.subscribe("$JS.ACK.S.foreign.>", "")
	everything := hub.subscribe(">", "")
	l := dialRaw(t, hub, "")
	for _, pattern := range []string{">", "$JS.ACK.>", "$JS.ACK.S.foreign.>", "$JS.ACK.EDGE.c.>"} {
		l.send("LS+ %s", pattern)
	}
	l.sync()
	hub.a.Deliver(nil, "pub.inbox", "", "pub.inbox", "$JS.ACK.S.own.1.1.1.1.0", nil, nil)
	for _, subj := range []string{"$JS.ACK.S.own.1.1.1.1.0", "$JS.ACK.S.foreign.1.1.1.1.0", "_R_.made.up", "$LDS.x", "_GR_.x"} {
		l.send("LMSG %s 0\r\n", subj)
	}
	l.sync()
	if len(own.all()) != 1 || len(foreign.all()) != 0 || len(everything.all()) != 2 {
		t.Errorf("own acks %q, foreign acks %q, all messages %q", own.all(), foreign.all(), everything.all())
	}
	hub.a.Publish(nil, "$JS.ACK.S.foreign.1.1.1.1.0", "", nil, nil)
	hub.a.Publish(nil, "$JS.ACK.EDGE.c.1.1.1.1.0", "", nil, nil)
	if got := l.sync(); !slices.Equal(got, []string{"LMSG $JS.ACK.EDGE.c.1.1.1.1.0 0"}) {
		t.Errorf("the leaf got %q, want only the ack for its own consumer", got)
	}
}

// Neither a domain prefix nor a wildcard bypasses a deny rule.
func TestDenyAppliesToResolvedSubject(t *testing.T) {
	hub := hubWithUser(t, &auth.Rules{Publish: auth.Subjects{Deny: []string{"$JS.API.GET.secret", "plain.secret"}}}, auth.Limits{})
	hub.a.Alias([]broker.Mapping{{Source: "$JS.hub.API.>", To: []broker.Destination{{Subject: "$JS.API.>", Weight: 100}}}})
	got := hub.subscribe(">", "")
	l := dialRaw(t, hub, "")
	for _, subj := range []string{"$JS.hub.API.GET.secret", "$JS.hub.API.GET.*", "$JS.hub.API.GET.>", "plain.*", "$JS.hub.API.GET.open"} {
		l.send("LMSG %s 0\r\n", subj)
	}
	l.sync()
	got.expect(t, "$JS.API.GET.open")
}

func TestAccountLimits(t *testing.T) {
	hub := hubWithUser(t, nil, auth.Limits{Subscriptions: 2, Payload: 4})
	got := hub.subscribe("x", "")
	l := dialRaw(t, hub, "")
	l.send("LS+ a\r\nLS+ b\r\nLS+ c")
	if lines := l.sync(); len(lines) != 1 || !strings.Contains(lines[0], broker.ErrTooManySubs.Error()) {
		t.Errorf("got %q, want one error", lines)
	}
	if !hub.a.Interest("b", "") || hub.a.Interest("c", "") {
		t.Error("the limit of two subscriptions was not applied")
	}
	l.send("LMSG x 4\r\n1234\r\nLMSG x 5\r\n12345")
	l.expectClose("Maximum Payload Violation")
	got.expect(t, "x 1234")
}

func TestReloadRevalidates(t *testing.T) {
	for name, c := range map[string]struct {
		next auth.Options
		text string
	}{
		"user removed":         {auth.Options{Token: "t"}, errViolation},
		"permissions changed":  {withUser(t, publicOnly, auth.Limits{}), ""},
		"no leaves allowed":    {withUser(t, nil, auth.Limits{LeafNodes: auth.Nothing}), auth.ErrTooManyConnections.Error()},
		"subscriptions capped": {withUser(t, nil, auth.Limits{Subscriptions: 1}), ""},
	} {
		t.Run(name, func(t *testing.T) {
			hub := hubWithUser(t, nil, auth.Limits{})
			got := hub.subscribe("x", "")
			l := dialRaw(t, hub, "")
			l.send("LS+ a\r\nLS+ b")
			l.sync()
			hub.options().Sessions.Reload(authenticator(t, c.next))
			l.send("LMSG x 0\r\n")
			l.expectClose(c.text)
			l.nc.Close()
			eventually(t, "the connection is removed", func() bool { return len(hub.connections()) == 0 })
			got.expect(t)
		})
	}
}

// With the empty default domain, requests travel only towards the account that has JetStream.
func TestAPISharing(t *testing.T) {
	role := func(r APISharing) func(*Options) {
		return func(o *Options) { o.APISharing = map[string]APISharing{broker.GlobalAccount: r} }
	}
	for _, c := range []struct {
		hub, edge APISharing
		crosses   bool
	}{{APIServe, APIForward, true}, {APIServe, APIServe, false}, {APIPrivate, APIForward, false}, {APIServe, APIPrivate, false}} {
		hub := open(t, "hub", role(c.hub))
		edge := open(t, "edge", role(c.edge), hub)
		got := hub.subscribe(">", "")
		edge.awaitInterest("end")
		want := []string{"end"}
		if c.crosses {
			want = []string{"$JS.API.INFO", "$KV.b.k", "end"}
		}
		for _, subj := range []string{"$JS.API.INFO", "$KV.b.k", "$SYS.REQ.USER.INFO", "end"} {
			edge.a.Publish(nil, subj, "", nil, nil)
		}
		got.expect(t, want...)
	}
}
