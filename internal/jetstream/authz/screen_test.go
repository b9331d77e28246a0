package authz

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
)

// permissions compiles subject permissions, which may be nil, and grants in the form of tags.
func permissions(t *testing.T, rules *auth.Rules, tags string) *auth.Permissions {
	t.Helper()
	grants, err := grant.FromTags(strings.Fields(strings.ReplaceAll(" "+tags, " ", " cleat.kv:")))
	p, invalid := auth.Compile(auth.WithGrants(rules, grants))
	if err != nil || invalid != nil {
		t.Fatal(err, invalid)
	}
	return p
}

func publishing(exclusive bool, allow ...string) *auth.Rules {
	return &auth.Rules{Publish: auth.Subjects{Allow: allow}, Exclusive: exclusive}
}

// subscriber returns a client whose output is never flushed.
func subscriber(t *testing.T, a *broker.Account, user string, p *auth.Permissions, subj string) *broker.Client {
	c := a.Broker().NewClient(1, nil, 1<<20)
	c.Bind(a, broker.Identity{User: user, Permissions: p}, broker.Traits{Headers: true})
	if err := c.Subscribe(subj, "", "1"); err != nil {
		t.Fatal(err)
	}
	return c
}

func guardedAccount(g Guard) *broker.Account {
	b := broker.New()
	b.Guard = g
	return b.Account("$G")
}

func TestShows(t *testing.T) {
	const inbox, tags = "_INBOX.id.1", "allow:read:b:a.> deny:read:b:secret"
	const private, unknown = broker.ContentPrivate, broker.ContentUnknown
	stored := func(stream, subj, more string) string {
		return fmt.Sprintf("NATS/1.0\r\nNats-Stream: %s\r\nNats-Subject: %s\r\n%s\r\n", stream, subj, more)
	}
	republished := func(stream, subj string) string { return stored(stream, subj, "Nats-Last-Sequence: 0\r\n") }
	removal := string(header.Status("100 " + api.RemovalsDescription))
	for name, c := range map[string]struct {
		to, subject, reply, header, data string // of the message; to defaults to inbox
		content                          broker.Content

		subscription                                           string // defaults to the subject
		addressed, requested, contested, grantsOnly, exclusive bool

		shown bool
	}{
		"a message to an inbox":         {shown: true},
		"under a wildcard":              {subscription: ">", shown: true},
		"another user's reply":          {subscription: "_INBOX.>", contested: true},
		"an inbox without a permission": {grantsOnly: true},
		"a delivery from a stream":      {subject: "orders", reply: "$JS.ACK.ORDERS.d.1.1.1.1.0", content: unknown, shown: true},
		"a readable key":                {subject: "$KV.b.a.1", reply: "$JS.ACK.KV_b.d.1.1.1.1.0", addressed: true, shown: true},
		"an unreadable key":             {subject: "$KV.b.x", reply: "$JS.ACK.hub.hash.KV_b.d.1.1.1.1.0", addressed: true},
		"a bare value":                  {content: private, requested: true},
		"a bare value outside an inbox": {to: "replies", content: private},
		"the user's own bare value":     {content: private, addressed: true, shown: true},
		"unknown content":               {content: unknown},
		"an unknown reply":              {content: unknown, requested: true, shown: true},
		"a borrowed inbox":              {content: unknown, requested: true, contested: true},
		"an unknown message":            {to: "news", content: unknown, shown: true},
		"an unknown API reply":          {to: "replies", content: unknown, data: `{"type":"io.nats.jetstream.api.v1.x"}`},
		"an unknown snapshot":           {to: "backup", content: unknown, data: "\xff\x06\x00\x00S2sTwO\x00\x10\x00\x00crc.\x20\x50NATSARC1"},
		"a chunk":                       {to: "backup", reply: "$JS.SNAPSHOT.ACK.KV_b.id.1.1", addressed: true},
		"another user's get":            {to: "replies", header: stored("KV_b", "$KV.b.x", "")},
		"another user's batch":          {to: "replies", header: stored("KV_b", "$KV.b.x", "Nats-Num-Pending: 1\r\nNats-Last-Sequence: 0\r\n")},
		"republished":                   {to: "changes", header: republished("KV_b", "$KV.b.x"), shown: true},
		"republished and denied":        {to: "changes", header: republished("KV_b", "$KV.b.SECRET")},
		"republished by a copy":         {to: "changes", header: republished("COPY", "$KV.b.secret")},
		"republished and exclusive":     {to: "changes", header: republished("KV_b", "$KV.b.x"), exclusive: true},
		"republished and granted":       {to: "changes", header: republished("KV_b", "$KV.b.a.1"), exclusive: true, shown: true},
		"republished by a stream":       {to: "changes", header: republished("ORDERS", "orders"), exclusive: true, shown: true},
		"a put through a domain":        {to: "$JS.hub.API.$KV.b.x"},
		"a request about a bucket":      {to: "$JS.API.DIRECT.GET.KV_b.$KV.b.x"},
		"a request about a stream":      {to: "$JS.edge.API.STREAM.INFO.ORDERS", shown: true},
		"the API audit":                 {to: apiAudit},
		"a readable removal":            {header: removal, data: `{"erased":[{"subject":"$KV.b.a.1"}]}`, addressed: true, shown: true},
		"an unreadable removal":         {header: removal, data: `{"erased":[{"subject":"$KV.b.x"}]}`, addressed: true},
	} {
		a, rules, to, out := guardedAccount(Guard{}), publishing(c.exclusive, "help"), cmp.Or(c.to, inbox), new(broker.Batch)
		if c.grantsOnly {
			rules = nil
		}
		client, address := subscriber(t, a, "u", permissions(t, rules, tags), cmp.Or(c.subscription, to)), to
		if c.contested {
			subscriber(t, a, "other", nil, "_INBOX.id.*")
		}
		if c.requested {
			client.Publish(out, nil, []byte("help"), []byte(to), nil, nil)
		}
		if c.addressed {
			address = broker.Address(to, broker.ReachUser("u"))
		}
		a.DeliverFrom(out, broker.Source{Content: c.content}, address, cmp.Or(c.subject, to), c.reply, []byte(c.header), []byte(cmp.Or(c.data, "x")), true, nil)
		if n, _, _ := client.Output(); (n == 1) != c.shown {
			t.Errorf("%s: received %d messages", name, n)
		}
	}
}

func TestGrantsDoNotAllocate(t *testing.T) {
	a, out := guardedAccount(Guard{}), new(broker.Batch)
	c := subscriber(t, a, "u", permissions(t, publishing(false, "help", "$JS.API.>"), strings.Repeat("allow:read:b*:t.> ", 50)+"allow:read+write:b:k"), "_INBOX.id.*")
	help, key, reply := []byte("help"), []byte("$KV.b.k"), []byte("_INBOX.id.1")
	for name, step := range map[string]func(){
		"a request":  func() { c.Publish(out, nil, help, reply, nil, nil) },
		"a reply":    func() { a.Publish(out, "_INBOX.id.1", "", nil, help) },
		"a put":      func() { c.Publish(out, nil, key, reply, nil, nil) },
		"a delivery": func() { a.Deliver(out, "_INBOX.id.2 user:u", "", "$KV.b.k", "$JS.ACK.KV_b.w.1.1.1.1.0", nil, nil) },
	} {
		if n := testing.AllocsPerRun(100, step); n > 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}
