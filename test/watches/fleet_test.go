package watches

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func TestFleetOfWatchersStaysObservable(t *testing.T) {
	t.Parallel()
	c := process.Start(t, process.Options{Profile: process.Bare})
	s, ctx := c.Servers[0], t.Context()
	nc := s.Connect(t)
	js := must(jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout)))
	for _, bucket := range []string{"older", "a-newer"} {
		kv := must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: bucket, Replicas: 3}))
		for range 70 {
			must(kv.WatchAll(ctx))
		}
	}
	must(js.CreateConsumer(ctx, "KV_a-newer", jetstream.ConsumerConfig{Durable: "worker"}))

	t.Run("metrics", func(t *testing.T) {
		var all string
		for _, s := range c.Servers {
			all += must(s.Get("/metrics"))
		}
		for pattern, want := range map[string]int{
			`jetstream_consumer_num_pending{.*stream_name="KV_older"`:   70,
			`jetstream_consumer_num_pending{.*stream_name="KV_a-newer"`: 31,
			`jetstream_consumer_num_pending{.*consumer_name="worker"`:   1,
			`kv_bucket_watchers{.*} 70\n`:                               2,
			`kv_watchers{.*} 140\n`:                                     1,
			`kv_watchers_omitted{.*} 40\n`:                              1,
		} {
			if got := len(regexp.MustCompile(pattern).FindAllString(all, -1)); got != want {
				t.Errorf("%d series match %q, want %d", got, pattern, want)
			}
		}
	})

	t.Run("backup", func(t *testing.T) {
		var listed, workers atomic.Int64
		for _, s := range c.Servers {
			observer := s.Connect(t)
			must(observer.Subscribe("_INBOX.>", func(m *nats.Msg) {
				var reply struct {
					Type      string
					Consumers []struct{ Name string }
				}
				if json.Unmarshal(m.Data, &reply) == nil && strings.HasSuffix(reply.Type, "consumer_list_response") {
					for _, c := range reply.Consumers {
						listed.Add(1)
						if c.Name == "worker" {
							workers.Add(1)
						}
					}
				}
			}))
			observer.Flush()
		}
		backup := c.Cleat("", "backup", "create", t.TempDir()+"/backup", "-s", c.Servers[1].URL(), "--timeout", fmt.Sprint(wait.Timeout))
		if out, err := backup.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		wait.True(t, "the list of consumers", func() bool { return workers.Load() > 0 })
		if n := listed.Load() - workers.Load(); n > 1 {
			t.Errorf("the backup has read the info of %d watchers", n)
		}
	})
}
