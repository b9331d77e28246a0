//go:build linux

package memory

import (
	"os"
	"sync"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/wait"
)

// A server that was killed under load replays its log. The bucket is larger than the memory.
func TestReplay(t *testing.T) {
	t.Parallel()
	limit := effort.Pick(96, 256)
	s := start(t, 1, limit)
	b := s.create("b", jetstream.FileStorage, 100_000)
	b.put(first(2 * limit * mib / b.valueBytes))
	s.servers[0].Kill()
	s.launch(s.servers[0])
	s.use(s.servers[0])
	b.verify()
}

// A server with an empty disk receives a file bucket that is larger than its memory, and a memory bucket.
func TestRebuild(t *testing.T) {
	t.Parallel()
	limit := effort.Pick(128, 512)
	s := start(t, 3, limit)
	onDisk, inMemory := s.create("file", jetstream.FileStorage, 100_000), s.create("memory", jetstream.MemoryStorage, 16_000)
	onDisk.put(first(limit * mib / onDisk.valueBytes))
	inMemory.put(first(limit * mib / 3 / inMemory.valueBytes))
	rebuilt := s.servers[2]
	rebuilt.Kill()
	check(t, os.RemoveAll(rebuilt.Data()))
	s.launch(rebuilt)
	s.use(rebuilt)
	for _, b := range []*bucket{onDisk, inMemory} {
		s.awaitCurrent(b.name, rebuilt)
		b.verify()
	}
}

// Several clients list the keys of a bucket whose index takes much of the memory.
func TestListing(t *testing.T) {
	t.Parallel()
	keys := effort.Pick(100_000, 2_000_000)
	s := start(t, 1, effort.Pick(96, 384))
	b := s.create("b", jetstream.FileStorage, 10)
	b.put(first(keys))
	var listings sync.WaitGroup
	for range effort.Pick(3, 8) {
		js := must(jetstream.New(s.servers[0].Connect(t), jetstream.WithDefaultTimeout(wait.Timeout)))
		lister := must(must(js.KeyValue(t.Context(), b.name)).ListKeys(t.Context()))
		listings.Go(func() {
			found := 0
			for range lister.Keys() {
				found++
			}
			if found != keys {
				t.Errorf("listed %d of %d keys", found, keys)
			}
		})
	}
	listings.Wait()
}
