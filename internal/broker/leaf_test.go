package broker

import (
	"encoding/hex"
	"strings"
	"testing"
)

// far is a fake leaf connection that is used only as a source of messages.
type far struct{ Gate }

// arrive injects a message from the remote end of a leaf connection.
func arrive(a *Account, m *Arrival) {
	c := a.Broker().NewLeafClient(100, nil, 0)
	c.Bind(a, Identity{}, Traits{})
	var out Batch
	c.Arrive(&out, &far{}, &Beyond{Cluster: "far"}, "", m)
	out.Flush()
}

// If a user may not publish to its own reply subject, the other cluster gets a substitute. That subject reaches only
// this user, and only on the original subject.
func TestAnswersCannotBeTurned(t *testing.T) {
	a := New().Account("$G")
	var done []string
	a.Subscribe("danger.>", "", func(m *Msg) { done = append(done, m.Subject) })
	bob, bobGets := connectAs(t, a, 1, "bob", nil)
	eve, eveGets := connectAs(t, a, 2, "eve", nil)
	for _, c := range []*Client{bob, eve} {
		subscribe(t, c, "danger.>", "", "1")
		subscribe(t, c, "inbox.*", "", "2")
	}
	a.HideReplies()
	told := a.HiddenReply(Address("inbox.1", ReachUser("bob")))
	forBob := hex.EncodeToString([]byte(ReachUser("bob")))
	forEve := hex.EncodeToString([]byte(ReachUser("eve")))
	forClients := hex.EncodeToString([]byte(ReachClients))
	if !strings.Contains(told, forBob) {
		t.Fatalf("%q does not say whose it is: the changes below change nothing", told)
	}
	for _, changed := range [][2]string{{"inbox.1", "danger.1"}, {forBob, forEve}, {forBob, forClients}, {forBob, ""}, {forBob + ".inbox.1", ".danger.1"}} {
		to := strings.Replace(told, changed[0], changed[1], 1)
		arrive(a, &Arrival{To: to, Subject: to, Data: []byte("forged")})
	}
	expect(t, bobGets, "")
	expect(t, eveGets, "")
	arrive(a, &Arrival{To: told, Subject: told, Data: []byte("answer")})
	expect(t, bobGets, "MSG inbox.1 2 6|answer|")
	expect(t, eveGets, "")
	if len(done) > 0 {
		t.Errorf("the server has done %q for another cluster", done)
	}
}

// The server acts on the subject that a message was routed on, because that is the one the sender was authorized for.
// Only clients see the message's displayed subject.
func TestServedBySubjectSentTo(t *testing.T) {
	a := New().Account("$G")
	_, gets := connect(t, a, 1, nil)
	subscribe(t, gets.client, "orders.*", "", "1")
	var stored []string
	a.Subscribe("orders.*", "", func(m *Msg) { stored = append(stored, m.Subject) })
	arrive(a, &Arrival{To: "orders.1", Subject: "secret.1", Data: []byte("x")})
	expect(t, gets, "MSG secret.1 1 1|x|")
	if len(stored) != 1 || stored[0] != "orders.1" {
		t.Errorf("stored at %q, and not at orders.1", stored)
	}
}

// A message to an invalid subject is dropped, because a stream would otherwise store and redeliver it.
func TestArrivesAtSubjects(t *testing.T) {
	a := New().Account("$G")
	a.Subscribe(">", "", func(m *Msg) { t.Errorf("%q arrived", m.Subject) })
	for _, to := range []string{"", "a..b", ".a", "a."} {
		arrive(a, &Arrival{To: to, Subject: to})
	}
}
