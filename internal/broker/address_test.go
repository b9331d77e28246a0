package broker

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/auth"
)

// connectAs is connect for a user with a name.
func connectAs(t *testing.T, a *Account, id uint64, user string, rules *auth.Rules) (*Client, *fakeConn) {
	t.Helper()
	c, f := connect(t, a, id, rules)
	c.Bind(a, Identity{User: user, Permissions: c.Permissions()}, c.Traits())
	return c, f
}

// echo answers every message with what it says, as the API does: on the server's own account.
func echo(a *Account, subj string) {
	a.Subscribe(subj, "", func(m *Msg) { m.Respond(nil, m.Data) })
}

// An answer of the server is something that the client has it publish: to subjects that the client may not publish to
// it reaches the client alone.
func TestAnswersGoWhereTheAskerMayPublish(t *testing.T) {
	a := New().Account("$G")
	echo(a, "api")
	var done []string
	a.Subscribe("danger.>", "", func(m *Msg) { done = append(done, m.Subject) })
	bob, bobGets := connectAs(t, a, 1, "bob", &auth.Rules{Publish: auth.Subjects{Allow: []string{"api", "ok.>"}}})
	again, againGets := connectAs(t, a, 2, "bob", &auth.Rules{Publish: auth.Subjects{Allow: []string{"none"}}})
	eve, eveGets := connectAs(t, a, 3, "eve", nil)
	for _, c := range []*Client{bob, again, eve} {
		subscribe(t, c, ">", "", "1")
	}
	clear := func() { bobGets.take(); againGets.take(); eveGets.take() }

	publish(bob, "api", "danger.1", "x")
	if len(done) != 0 {
		t.Errorf("the server acted on %v", done)
	}
	if got := eveGets.take(); strings.Contains(got, "MSG danger.1") {
		t.Errorf("another user got %q", got)
	}
	for _, f := range []*fakeConn{bobGets, againGets} {
		if got := f.take(); !strings.Contains(got, "MSG danger.1 1 1|x|") {
			t.Errorf("the user himself got %q", got)
		}
	}
	publish(bob, "api", "ok.1", "x")
	if got := eveGets.take(); !strings.Contains(got, "MSG ok.1 1 1|x|") {
		t.Errorf("where he may publish, others got %q", got)
	}
	clear()
	publish(eve, "api", "danger.2", "x")
	if len(done) != 1 {
		t.Errorf("who may publish there was kept from it: %v", done)
	}
}

// A responder in another account, or on another server, is asked by the same rule.
func TestAnswersFromElsewhereGoWhereTheAskerMayPublish(t *testing.T) {
	b1, b2 := New(), New()
	joinTo(b1, b2)
	joinTo(b2, b1)
	err := b1.Share(map[string]Sharing{
		"A": {Imports: []Import{{Service: true, Account: "B", Subject: "api"}}},
		"B": {Exports: []Export{{Service: true, Subject: "api"}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	echo(b1.Account("B"), "api")
	b2.Account("A").SubscribeWide("wide", "", func(m *Msg) { m.Respond(nil, m.Data) })
	var done []string
	act := func(m *Msg) { done = append(done, m.Subject) }
	b1.Account("A").Subscribe("danger", "", act)
	b2.Account("A").SubscribeWide("danger", "", act)
	bob, bobGets := connectAs(t, b1.Account("A"), 1, "bob", &auth.Rules{Publish: auth.Subjects{Deny: []string{"danger"}}})
	eve, eveGets := connectAs(t, b2.Account("A"), 2, "eve", nil)
	subscribe(t, bob, "danger", "", "1")
	subscribe(t, eve, "danger", "", "1")
	for _, to := range []string{"api", "wide"} {
		publish(bob, to, "danger", "x")
		if got := eveGets.take(); len(done) != 0 || got != "" {
			t.Errorf("by %q the server acted on %v, another user got %q", to, done, got)
		}
		expect(t, bobGets, "MSG danger 1 1|x|")
	}
}

// What a client receives bears subjects, never addresses.
func TestClientsSeeNoAddresses(t *testing.T) {
	a := New().Account("$G")
	bob, bobGets := connectAs(t, a, 1, "bob", &auth.Rules{Publish: auth.Subjects{Allow: []string{"api"}}})
	subscribe(t, bob, ">", "", "1")
	a.Subscribe("api", "", func(m *Msg) { a.Publish(m.Out, "seen", m.Reply, nil, nil) })
	publish(bob, "api", "inbox", "x")
	if got := bobGets.take(); strings.Contains(got, "user:") {
		t.Errorf("got %q", got)
	}
}

// A name is judged by what it leads to, and not by what it says.
func TestMappedNamesAreJudgedByWhatTheyLeadTo(t *testing.T) {
	a := New().Account("$G")
	if err := a.Map([]Mapping{{Source: "old.*", To: []Destination{{"new.$1", 100}}}, {Source: "lost", To: []Destination{{"lost", 0}}}}); err != nil {
		t.Fatal(err)
	}
	a.Alias([]Mapping{{Source: "new.x.>", To: []Destination{{"x.>", 100}}}, {Source: "new.alias", To: []Destination{{"secret", 100}}}})
	var got []string
	a.Subscribe(">", "", func(m *Msg) { got = append(got, m.Subject) })
	bob, _ := connectAs(t, a, 1, "bob", &auth.Rules{Publish: auth.Subjects{Allow: []string{"new.*", "x.>"}, Deny: []string{"secret"}}})
	for _, s := range []string{"old.a", "old.alias", "new.alias", "new.x.y", "old.a.b", "lost"} {
		publish(bob, s, "", "")
	}
	if want := "new.a x.y"; strings.Join(got, " ") != want {
		t.Errorf("went to %v, want %s", got, want)
	}
}

// A subject with an empty token is no name: nobody gets such a message, from any sender.
func TestEmptyTokensReachNobody(t *testing.T) {
	a := New().Account("$G")
	a.Subscribe(">", "", func(m *Msg) { t.Errorf("%q arrived", m.Subject) })
	c, _ := connect(t, a, 1, nil)
	for _, s := range []string{"a..b", "a.", ".a", "."} {
		publish(c, s, "", "")
		if a.Publish(nil, s, "", nil, nil) != 0 {
			t.Errorf("%q was taken", s)
		}
	}
}

// What was found out about one reply subject is not taken for true of others, or after a change of permissions.
func TestReplySubjectsAreJudgedOneByOne(t *testing.T) {
	a := New().Account("$G")
	echo(a, "api")
	var done []string
	a.Subscribe("x.>", "", func(m *Msg) { done = append(done, m.Subject) })
	bob, _ := connectAs(t, a, 1, "bob", &auth.Rules{Publish: auth.Subjects{Allow: []string{"api", "x.a.ok", "x.b.*"}, Deny: []string{"x.b.no", "x.c.d"}}})
	for _, reply := range []string{"x.a.ok", "x.a.no", "x.a.ok", "x.b.ok", "x.b.no", "x.b.ok", "x.c.d", "x.c.e"} {
		publish(bob, "api", reply, "x")
	}
	if got, want := strings.Join(done, " "), "x.a.ok x.a.ok x.b.ok x.b.ok"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	done = nil
	p, err := auth.Compile(&auth.Rules{Publish: auth.Subjects{Allow: []string{"api"}}})
	if err != nil {
		t.Fatal(err)
	}
	publish(bob, "api", "x.b.ok", "x")
	bob.Bind(a, Identity{User: "bob", Permissions: p}, bob.Traits())
	publish(bob, "api", "x.b.ok", "x")
	if len(done) != 1 {
		t.Errorf("after the right was taken: %v", done)
	}
}
