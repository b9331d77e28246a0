package compat

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// A user who may publish next to nothing gets all his answers, whichever server he is connected to and whichever one
// answers; and by none of them does he reach what he may not.
func TestClusterAnswersReachTheirUser(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `accounts { A { jetstream: enabled, users: [
		{ user: admin, password: pw }
		{ user: app, password: pw, permissions: {
			publish: ["s.>", "$JS.API.STREAM.INFO.S", "$JS.API.STREAM.SNAPSHOT.S", "$JS.SNAPSHOT.ACK.S.>", "$JS.API.CONSUMER.*.S.>", "$JS.API.CONSUMER.MSG.NEXT.S.*",
				"$JS.API.DIRECT.GET.S.>", "$JS.ACK.S.>", "$JS.FC.S.>"]
			subscribe: ["_INBOX.>", "victim"] } }
	] } }`)
	ctx := testContext(t)
	open := func(s *process.Server, user string) jetstream.JetStream {
		js, err := jetstream.New(s.Connect(t, nats.UserInfo(user, "pw"), nats.IgnoreDiscoveredServers()))
		must(t, err)
		return js
	}
	admin := open(servers[0], "admin")
	_, err := admin.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}, AllowDirect: true})
	must(t, err)
	_, err = admin.CreateStream(ctx, jetstream.StreamConfig{Name: "VICTIM", Subjects: []string{"victim"}, Replicas: 3})
	must(t, err)
	heard := make(chan *nats.Msg, 100)
	for _, s := range servers {
		_, err := open(s, "admin").Conn().ChanSubscribe("victim", heard)
		must(t, err)
	}
	for i, s := range servers {
		t.Run(fmt.Sprint("server ", i), func(t *testing.T) {
			app := open(s, "app")
			_, err := app.Publish(ctx, "s.a", []byte("v"))
			must(t, err)
			st, err := app.Stream(ctx, "S")
			must(t, err)
			_, err = st.GetLastMsgForSubject(ctx, "s.a")
			must(t, err)
			name := fmt.Sprint("c", i)
			c, err := st.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: name, AckPolicy: jetstream.AckExplicitPolicy})
			must(t, err)
			m, err := c.Next(jetstream.FetchMaxWait(wait))
			must(t, err)
			must(t, m.DoubleAck(ctx))

			old, err := app.Conn().JetStream()
			must(t, err)
			push, err := old.SubscribeSync("s.>", nats.OrderedConsumer(), nats.BindStream("S"))
			must(t, err)
			_, err = push.NextMsg(wait)
			must(t, err)

			inbox, reply := app.Conn().NewInbox(), app.Conn().NewInbox()
			backup, err := app.Conn().SubscribeSync(inbox)
			must(t, err)
			must(t, app.Conn().PublishRequest("$JS.API.STREAM.SNAPSHOT.S", reply, []byte(`{"deliver_subject":"`+inbox+`"}`)))
			_, err = backup.NextMsg(wait)
			must(t, err)

			for _, q := range [][2]string{
				{"s.b", "x"}, {"$JS.API.STREAM.INFO.S", ""}, {"$JS.API.DIRECT.GET.S.s.a", ""}, {"$JS.API.CONSUMER.MSG.NEXT.S." + name, "1"},
				{"$JS.API.STREAM.SNAPSHOT.S", `{"deliver_subject":"victim"}`},
				{"$JS.API.CONSUMER.CREATE.S.p" + name, `{"stream_name":"S","config":{"name":"p` + name + `","deliver_subject":"victim","ack_policy":"none"}}`},
			} {
				must(t, app.Conn().PublishRequest(q[0], "victim", []byte(q[1])))
			}
			must(t, app.Conn().Flush())
		})
	}
	time.Sleep(500 * time.Millisecond) // For what may be on its way to the wrong place.
	select {
	case m := <-heard:
		t.Errorf("another user heard %s %.100q", m.Subject, m.Data)
	default:
	}
	victim, err := admin.Stream(ctx, "VICTIM")
	must(t, err)
	if n := victim.CachedInfo().State.Msgs; n != 0 {
		t.Errorf("%d messages were stored", n)
	}
	for _, s := range servers {
		if log := s.LogTail(1000); strings.Contains(log, "panic") {
			t.Error("a server panicked")
		}
	}
}
