package node

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Gets that arrive together share a read index. Each must still get its own key's value, as of the last acknowledged
// write or expiry, on every server and engine.
func TestPipelinedGets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaseCluster{newTestCluster(t)}
		for i := 1; i <= 3; i++ {
			c.start(i, `jetstream { store_dir: "/data" }`, 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		const keys, ttl = 20, time.Minute
		_, js := c.connect(1)
		var buckets []jetstream.KeyValue
		for _, cfg := range []jetstream.KeyValueConfig{
			{Bucket: "FILE", Replicas: 3, TTL: ttl}, {Bucket: "MEMORY", Replicas: 3, TTL: ttl, Storage: jetstream.MemoryStorage},
		} {
			kv, err := js.CreateKeyValue(t.Context(), cfg)
			c.check(err)
			buckets = append(buckets, kv)
		}
		time.Sleep(time.Second)
		random, model := rand.New(rand.NewPCG(1, 1)), map[string]string{}
		readAll := func(nc *nats.Conn) {
			replies, err := nc.SubscribeSync("reply.>")
			c.check(err)
			const gets = 400
			bucket := "FILE"
			for i := range gets {
				if i > gets/2 { // The first run is longer than a burst.
					bucket = buckets[random.IntN(len(buckets))].Bucket()
				}
				key := fmt.Sprint(bucket, ".", random.IntN(keys))
				c.check(nc.PublishRequest("$JS.API.DIRECT.GET.KV_"+bucket+".$KV."+key, "reply."+key, nil))
			}
			for range gets {
				m, err := replies.NextMsgWithContext(c.timeout(5 * time.Second))
				c.check(err)
				want, exists := model[strings.TrimPrefix(m.Subject, "reply.")]
				if string(m.Data) != want || (m.Header.Get("Status") == "404") == exists {
					t.Fatalf("%s: got %q with %v, want %q", m.Subject, m.Data, m.Header, want)
				}
			}
			c.check(replies.Unsubscribe())
		}
		for round := range 9 {
			nc, _ := c.connect(1 + round%3)
			for range keys / 2 {
				kv, key, value := buckets[random.IntN(len(buckets))], fmt.Sprint(random.IntN(keys)), fmt.Sprint(random.Int())
				_, err := kv.PutString(c.timeout(5*time.Second), key, value)
				c.check(err)
				model[kv.Bucket()+"."+key] = value
			}
			readAll(nc)
			if round%4 == 3 {
				time.Sleep(ttl + time.Millisecond) // The gets arrive before the next periodic expiry.
				clear(model)
				readAll(nc)
			}
		}
	})
}
