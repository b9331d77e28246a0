package cluster

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A one-minute TTL lasts one minute even if the clock was an hour ahead and is corrected, with or without a restart.
func TestExpiryOutlivesClockSteps(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var ahead atomic.Int64
			o := Options{FS: vfs.NewMem(), Name: "solo", WallClock: func() int64 { return time.Now().UnixNano() + ahead.Load() }}
			c := start(t, o)
			cfg := bucket("b", 1, api.FileStorage)
			cfg.AllowMsgTTL = true
			s := create(t, c, cfg)
			lock := func(key string) {
				t.Helper()
				header := []byte("NATS/1.0\r\nNats-TTL: 1m\r\n\r\n")
				_, err := call(t, func(done func(any, error)) {
					s.Propose(stream.AppendPublish(nil, "$KV.b."+key, header, []byte("v")), WaiterFunc(done))
				})
				if err != nil {
					t.Fatal(err)
				}
			}
			held := func(key string) bool {
				_, err := get(t, s, "$KV.b."+key)
				return err == nil
			}
			ahead.Store(int64(time.Hour))
			lock("before")
			ahead.Store(0)
			if restart {
				if err := c.Close(); err != nil {
					t.Fatal(err)
				}
				c = start(t, o)
				s = waitStream(t, c, "KV_b")
			}
			lock("after")
			time.Sleep(50 * time.Second)
			if !held("before") || !held("after") {
				t.Error("a key has expired too early")
			}
			time.Sleep(20 * time.Second)
			if held("before") || held("after") {
				t.Error("a key is there after its time")
			}
			if err := c.Close(); err != nil {
				t.Fatal(err)
			}
		})
	}
}
