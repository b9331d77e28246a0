package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const largeMetadata = 120_000

// putWatcher creates or updates an unreplicated consumer of stream P that has that many bytes of metadata.
func (s *server) putWatcher(name string, metadata int) message {
	return s.request(apiPrefix+"CONSUMER.CREATE.P."+name, "", fmt.Sprintf(
		`{"stream_name":"P","config":{"name":%q,"deliver_subject":"D.%[1]s","ack_policy":"none","inactive_threshold":%d,"metadata":{"k":%q}}}`,
		name, time.Hour, strings.Repeat("x", metadata)))
}

func (s *server) expectWatcher(name string, metadata int, fits bool) {
	s.t.Helper()
	if m := s.putWatcher(name, metadata); exceeded(m) == fits || fits && strings.Contains(m.data, `"error"`) {
		s.t.Fatalf("watcher %s with %d bytes of metadata: %.200s", name, metadata, m.data)
	}
}

func TestWatcherConfigurationsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return -1, 1 << 20 } })
		s.create(`{"name":"P"}`)
		fill := func() {
			s.untilExceeded(largeMetadata-2048, func(i int) message { return s.putWatcher(fmt.Sprint("w", i), largeMetadata) })
		}
		fill()
		for i := range 200 { // Together they are larger than the rest of the allowance.
			s.expectWatcher(fmt.Sprint("small", i), 1500, true)
		}
		s.marker("P", "Nats-Msg-Id: 1") // Message ids have their own allowance.

		s.expectWatcher("w0", largeMetadata, true) // Repeating a request adds nothing.
		s.expectWatcher("small0", largeMetadata, false)
		s.expectWatcher("w0", 10, true)
		s.expectWatcher("small0", largeMetadata, true)
		s.expectWatcher("new", largeMetadata, false)
		s.ok(apiPrefix+"CONSUMER.DELETE.P.w1", "")
		s.expectWatcher("new", largeMetadata, true)

		s.ok(apiPrefix+"STREAM.DELETE.P", "")
		s.create(`{"name":"P"}`)
		fill()
	})
}

func TestWatcherConfigurationsWithoutAQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return -1, -1 } })
		s.create(`{"name":"P"}`)
		for i := range auxFloor / largeMetadata * 11 / 10 {
			s.expectWatcher(fmt.Sprint("w", i), largeMetadata, true)
		}
	})
}
