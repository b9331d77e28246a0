//go:build linux

package memory

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
)

// A touch is a small request that stores a large value. Clients of every server send thousands without waiting.
func TestTouchesOfLargeValues(t *testing.T) {
	t.Parallel()
	const keys = 10
	s := start(t, 3, 256)
	b := s.create("b", jetstream.FileStorage, 900_000)
	cfg := must(s.js.Stream(t.Context(), "KV_b")).CachedInfo().Config
	cfg.AllowMsgTTL = true
	must(s.js.UpdateStream(t.Context(), cfg))
	b.put(first(keys))
	var renewed atomic.Int64
	var clients sync.WaitGroup
	for n, server := range s.servers {
		nc := server.Connect(t)
		for i := range effort.Pick(150, 2000) {
			clients.Go(func() {
				ttl := time.Hour + time.Duration(3*i+n)*time.Second // Each differs, so each stores a revision.
				reply, err := nc.Request("$JS.API.CLEAT.TOUCH.b."+key(i%keys), fmt.Appendf(nil, `{"ttl":%d,"no_value":%t}`, ttl, i%10 != 0), patience)
				if err != nil {
					t.Error(err)
				} else if reply.Header.Get(jetstream.SequenceHeader) != "" {
					renewed.Add(1)
				}
			})
		}
	}
	clients.Wait()
	if sent := int64(3 * effort.Pick(150, 2000)); renewed.Load() < sent/2 {
		t.Errorf("only %d of %d touches succeeded", renewed.Load(), sent)
	}
}
