package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/lock"
	"github.com/cleatkv/cleat/test/effort"
)

func TestHeldLockWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaseCluster{newTestCluster(t)}
		c.start(1, `jetstream { store_dir: "/data" }`, 1)
		time.Sleep(10 * time.Second)
		_, js := c.connect(1)
		_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
		c.check(err)
		l, err := lock.Acquire(t.Context(), natskv.APIOf(js), lock.Options{Bucket: "B", Key: "k", TTL: 10 * time.Second, Notify: func(text string) { t.Log(text) }})
		c.check(err)
		held := effort.Pick(10*time.Minute, time.Hour)
		time.Sleep(held)
		bucket, err := js.Stream(t.Context(), "KV_B")
		c.check(err)
		if last := bucket.CachedInfo().State.LastSeq; last != l.Token || l.Err() != nil {
			t.Errorf("after %v, the bucket is at revision %d and the token is %d: %v", held, last, l.Token, l.Err())
		}
		c.check(l.Release())
		c.expect(1)
	})
}
