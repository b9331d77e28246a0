package compat

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// batchMessage sends message n of a batch, and returns the reply. The second message commits the batch.
type batchMessage func(t *testing.T, nc *nats.Conn, subject, id string, n int) string

func atomicMessage(position, format string) batchMessage {
	return func(t *testing.T, nc *nats.Conn, subject, id string, n int) string {
		t.Helper()
		header := nats.Header{"Nats-Batch-Id": {id}, position: {fmt.Sprintf(format, n)}}
		if n == 2 {
			header.Set("Nats-Batch-Commit", "1")
		}
		m, err := nc.RequestMsg(&nats.Msg{Subject: subject, Header: header, Data: []byte("v")}, wait)
		must(t, err)
		return string(m.Data)
	}
}

// commitSplitValue stores one value that is larger than each of its two messages.
func commitSplitValue(t *testing.T, nc *nats.Conn, id string) {
	t.Helper()
	const half = 5000
	for _, offset := range []int{0, half} {
		header := nats.Header{"Nats-Batch-Id": {id}, "Cleat-Batch-Part": {fmt.Sprintf("1 %d %d", offset, 2*half)}}
		if offset > 0 {
			header.Set("Nats-Batch-Commit", "1")
		}
		m, err := nc.RequestMsg(&nats.Msg{Subject: "s.split", Header: header, Data: make([]byte, half)}, wait)
		must(t, err)
		if got := string(m.Data); strings.Contains(got, "err_code") || offset > 0 && !strings.Contains(got, `"count":1`) {
			t.Fatalf("the part at %d: %s", offset, got)
		}
	}
}

func fastMessage(t *testing.T, nc *nats.Conn, subject, id string, n int) string {
	t.Helper()
	operation := map[int]int{1: 0, 2: 2, 9: 1}[n]
	sub, err := nc.SubscribeSync(fmt.Sprintf("%s.%s.10.fail.%d.%d.$FI", nc.NewInbox(), id, n, operation))
	must(t, err)
	must(t, nc.PublishRequest(subject, sub.Subject, []byte("v")))
	m, err := sub.NextMsg(wait)
	must(t, err)
	return string(m.Data)
}

// Another user can neither commit nor abort an open batch, and its owner can continue it on another connection.
func TestSecurityBatchBelongsToItsUser(t *testing.T) {
	t.Parallel()
	const accounts = `accounts {
		A { jetstream: enabled, users: [{user: a, password: pw}, {user: other, password: pw}, {user: leaf, password: pw}]
			exports: [{service: "s.>"}] }
		B { users: [{user: b, password: pw}, {user: b2, password: pw}], imports: [{service: {account: A, subject: "s.>"}}] }
	}`
	at := leafPort(t)
	servers := taggedCluster(t, 4, func(i int) string {
		if i == 0 {
			return fmt.Sprintf("%s\nleafnodes { listen: %q }", accounts, at)
		}
		return accounts
	})
	hub, relay := servers[0], servers[3]
	edge := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://leaf:pw@%s"}]`, at))
	admin := hub.Connect(t, nats.UserInfo("a", "pw"))
	eventually(t, "the stream is created", func() bool {
		return succeeds(admin, "$JS.API.STREAM.CREATE.S",
			map[string]any{"name": "S", "subjects": []string{"s.>"}, "allow_atomic": true, "allow_batched": true})
	})
	for _, c := range []struct {
		name         string
		server       *process.Server
		owner, other string
		otherServer  *process.Server
	}{
		{"client", hub, "a", "other", hub},
		{"import", hub, "b", "b2", hub},
		{"importer", hub, "a", "b", hub},
		{"leaf", edge, "", "other", hub},
		{"relay", relay, "a", "other", relay},
	} {
		for kind, send := range map[string]batchMessage{
			"atomic": atomicMessage("Nats-Batch-Sequence", "%d"), "parts": atomicMessage("Cleat-Batch-Part", "%d 0 1"), "fast": fastMessage,
		} {
			t.Run(c.name+"/"+kind, func(t *testing.T) {
				connect := func(s *process.Server, user string) *nats.Conn {
					nc := s.Connect(t, nats.UserInfo(user, "pw"))
					eventually(t, "the stream is reachable", func() bool {
						m, err := nc.Request("s.ping", nil, time.Second)
						return err == nil && !strings.Contains(string(m.Data), "err_code")
					})
					return nc
				}
				first, second, other := connect(c.server, c.owner), connect(c.server, c.owner), connect(c.otherServer, c.other)
				id := c.name + kind
				if got := send(t, first, "s.a", id, 1); strings.Contains(got, "err_code") {
					t.Fatalf("the first message: %s", got)
				}
				for _, n := range []int{2, 9} { // A commit, and a gap.
					if got := send(t, other, "s.other", id, n); !strings.Contains(got, "10176") && !strings.Contains(got, "10208") {
						t.Errorf("message %d of another user: %s, want an unknown batch", n, got)
					}
				}
				if got := send(t, second, "s.b", id, 2); !strings.Contains(got, `"count":2`) {
					t.Errorf("the owner's commit: %s", got)
				}
				if kind == "parts" {
					commitSplitValue(t, first, id+"split")
				}
			})
		}
	}
}
