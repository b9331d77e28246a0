package compat

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// A consumer does not redeliver a message that its filter no longer matches, even after a restart. A work queue keeps
// that message until a late ack arrives or a filter matches it again.
func TestUpdatedFilterAppliesToRedeliveries(t *testing.T) {
	t.Parallel()
	for label, n := range map[string]int{"one server": 1, "three servers": 3} {
		t.Run(label, func(t *testing.T) {
			var servers []*process.Server
			if n == 1 {
				servers = append(servers, process.New(t, ""))
			} else {
				servers = process.NewCluster(t, n, "")
			}
			ctx, nc := testContext(t), roaming(t, servers, 0)
			js, err := jetstream.New(nc)
			must(t, err)
			s, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "Q", Subjects: []string{"q.>"}, Retention: jetstream.WorkQueuePolicy, Replicas: n})
			must(t, err)
			var c jetstream.Consumer
			filter := func(filter string) {
				untilDone(t, func() (err error) {
					ctx, cancel := context.WithTimeout(ctx, wait/4) // A request can be lost during a restart.
					defer cancel()
					c, err = s.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "c", FilterSubject: filter, AckWait: time.Hour})
					return err
				})
			}
			next := func(want string) jetstream.Msg {
				t.Helper()
				m, err := c.Next(jetstream.FetchMaxWait(wait))
				must(t, err)
				equal(t, "delivered subject", m.Subject(), want)
				return m
			}
			filter("q.>")
			var replies []string
			for _, subject := range []string{"q.secret", "q.late", "q.cart"} {
				_, err := js.Publish(ctx, subject, nil)
				must(t, err)
				replies = append(replies, next(subject).Reply())
			}
			answer := func(i int, body string) {
				untilDone(t, func() error {
					_, err := nc.Request(replies[i], []byte(body), time.Second)
					return err
				})
			}
			answer(0, "-NAK")
			filter("q.cart")
			answer(2, "-NAK")
			next("q.cart")
			answer(2, "-NAK")

			for _, server := range servers {
				must(t, server.Restart())
			}
			filter("q.cart") // Waits for a leader.
			equal(t, "num_ack_pending", c.CachedInfo().NumAckPending, 1)
			must(t, next("q.cart").DoubleAck(ctx))
			answer(1, "+ACK")
			info, err := s.Info(ctx)
			must(t, err)
			equal(t, "messages in the queue", info.State.Msgs, 1)
			filter("q.>")
			next("q.secret")
		})
	}
}

// A watcher that is recreated after a restart has the filter of its last update.
func TestUpdatedWatcherKeepsFilterAfterRestart(t *testing.T) {
	t.Parallel()
	ctx, s := testContext(t), process.New(t, "")
	nc := roaming(t, []*process.Server{s}, 0)
	js, err := jetstream.New(nc)
	must(t, err)
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}})
	must(t, err)
	sub, err := nc.SubscribeSync("deliveries")
	must(t, err)
	for _, filter := range []string{"s.>", "s.cart"} {
		_, err := js.CreateOrUpdatePushConsumer(ctx, "S", jetstream.ConsumerConfig{
			Name: "w", FilterSubject: filter, DeliverSubject: sub.Subject, DeliverPolicy: jetstream.DeliverNewPolicy,
			AckPolicy: jetstream.AckNonePolicy, MaxDeliver: 1, FlowControl: true, IdleHeartbeat: time.Minute, InactiveThreshold: time.Minute,
		})
		must(t, err)
		eventually(t, "the watcher is saved with filter "+filter, func() bool {
			return strings.Contains(savedWatchers(t, s), `"filter_subject":"`+strings.ReplaceAll(filter, ">", `\u003e`)+`"`)
		})
	}
	must(t, s.Restart())
	for _, subject := range []string{"s.secret", "s.cart"} {
		untilDone(t, func() error {
			ctx, cancel := context.WithTimeout(ctx, wait/4) // A request can be lost during a restart.
			defer cancel()
			_, err := js.Publish(ctx, subject, nil)
			return err
		})
	}
	m, err := sub.NextMsg(wait)
	must(t, err)
	equal(t, "delivered subject", m.Subject, "s.cart")
}

// savedWatchers returns the content of a server's watchers file, or "" if there is none yet.
func savedWatchers(t *testing.T, s *process.Server) (content string) {
	must(t, filepath.WalkDir(s.Dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == "watchers" {
			b, _ := os.ReadFile(path) // The file may be replaced concurrently; the caller retries.
			content += string(b)
		}
		return nil
	}))
	return content
}
