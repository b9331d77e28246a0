package compat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// replyAccounts has a service that may answer anything. In account A, "none" has no right on any bucket, and "listed"
// and "granted" may write the buckets of A and those that it imports.
const replyAccounts = `accounts {
  A {
    jetstream: enabled
    users: [
      { user: admin, password: pw }
      { user: service, password: pw }
      { user: none, password: pw, permissions: { publish: ["echo", "$JS.hub.API.INFO"] } }
      { user: listed, password: pw, permissions: { publish: ["echo", "$KV.>", "$JS.API.>", "$JS.hub.API.>", "mapped.>", "in.>", "b.>", "feed.>"] } }
      { user: granted, password: pw, permissions: { publish: ["echo", "mapped.>", "in.>", "feed.>"] }, kv: [{ bucket: "*", allow: [read, write, admin] }] }
    ]
    mappings: { "mapped.>": "$KV.a.>" }
    imports: [ { service: { account: B, subject: "$KV.b.>" }, to: "b.>" } ]
    exports: [ { stream: "feed.>" }, { stream: "event" } ]
  }
  B {
    jetstream: enabled
    users: [ { user: b, password: pw } ]
    imports: [ { stream: { account: A, subject: "feed.>" }, to: "$KV.b.fed.>" }, { stream: { account: A, subject: "event" } } ]
    exports: [ { service: "$KV.b.>" } ]
  }
}`

// A service's answer reaches a bucket or the API only if the requester could have published there itself.
func TestReplySubjectGivesNoRights(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"client", "WebSocket", "leaf"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			p := newAccessPort(t, way, "", replyAccounts)
			a, b := connectJS(t, p.Server, nats.UserInfo("admin", "pw")), connectJS(t, p.Server, nats.UserInfo("b", "pw"))
			create := func(js jetstream.JetStream, cfg jetstream.StreamConfig) jetstream.Stream {
				s, err := js.CreateStream(testContext(t), cfg)
				must(t, err)
				return s
			}
			inA := create(a, jetstream.StreamConfig{Name: "KV_a", Subjects: []string{"$KV.a.>", "in.>"}})
			inB := create(b, jetstream.StreamConfig{Name: "KV_b", Subjects: []string{"$KV.b.>"}})
			plain := create(a, jetstream.StreamConfig{Name: "PLAIN", Subjects: []string{"results.>"}})
			service := p.Connect(t, nats.UserInfo("service", "pw"))
			_, err := service.Subscribe("echo", func(m *nats.Msg) { _ = m.Respond(m.Data) })
			must(t, err)
			must(t, service.Flush())

			stored := func(js jetstream.JetStream, s jetstream.Stream) uint64 {
				// This write follows the service's answer through the stream's log.
				ack, err := js.Publish(testContext(t), strings.Replace(s.CachedInfo().Config.Subjects[0], ">", "last", 1), nil)
				must(t, err)
				return ack.Sequence
			}
			for _, user := range []string{"none", "listed", "granted"} {
				nc := p.connect(t, login{user: user, password: "pw"})
				nc.SetErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
				answers := func() bool {
					_, err := nc.Request("echo", nil, wait)
					return err == nil
				}
				eventually(t, "the service answers on an inbox", answers)
				send := func(reply string) {
					must(t, nc.PublishRequest("echo", reply, []byte("{}")))
					if !answers() {
						t.Fatalf("%s: no answer after naming %s", user, reply)
					}
				}
				for _, c := range []struct {
					reply  string
					js     jetstream.JetStream
					stream jetstream.Stream
					stores bool
				}{
					{"$KV.a.k", a, inA, user != "none" && way != "leaf"}, // On a leaf node, that is a local bucket.
					{"$JS.hub.API.$KV.a.k", a, inA, user != "none"},
					{"mapped.k", a, inA, user != "none"},
					{"in.k", a, inA, user != "none"},
					{"b.k", b, inB, user != "none"},
					{"feed.k", b, inB, user != "none"},
					{"results.k", a, plain, true},
				} {
					before := stored(c.js, c.stream)
					send(c.reply)
					if got := stored(c.js, c.stream) > before+1; got != c.stores {
						t.Errorf("%s named %s: stored is %t", user, c.reply, got)
					}
				}

				name := fmt.Sprint("KV_", user)
				create(a, jetstream.StreamConfig{Name: name})
				send("$JS.hub.API.STREAM.DELETE." + name)
				eventually(t, "only a permitted user's stream is deleted", func() bool {
					create(a, jetstream.StreamConfig{Name: "LATER"}) // It follows a deletion through the meta group's log.
					must(t, a.DeleteStream(testContext(t), "LATER"))
					_, err := a.Stream(testContext(t), name)
					return (err == nil) == (user == "none")
				})
				if err := nc.LastError(); way != "leaf" && (user == "none") != (err != nil && strings.Contains(err.Error(), "Publish with Reply of")) {
					t.Errorf("%s got the error %v", user, err)
				}
				nc.Close()
			}

			// No user of A has rights in B, where the subscribers of an imported stream answer.
			events, err := b.Conn().SubscribeSync("event")
			must(t, err)
			must(t, b.Conn().Flush())
			for reply, want := range map[string]string{"$KV.b.k": "", "$JS.API.STREAM.DELETE.KV_b": "", "_INBOX.x": "_INBOX.x"} {
				must(t, a.Conn().PublishRequest("event", reply, nil))
				if m, err := events.NextMsg(wait); err != nil || m.Reply != want {
					t.Errorf("an event with the reply subject %s arrives as %+v, %v", reply, m, err)
				}
			}
		})
	}
}
