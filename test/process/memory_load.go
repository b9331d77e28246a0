package process

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/wait"
)

// MemoryWarmUp is more puts than the log entries after which a replicated memory bucket stops writing its log.
const MemoryWarmUp = 1100

// MemoryLoad keeps a memory bucket busy beside a test's own data. It counts in one key by compare-and-swap, so the value
// equals the revision unless a write was lost or applied twice.
type MemoryLoad struct {
	Stream string

	t     testing.TB
	kv    jetstream.KeyValue
	acked atomic.Uint64 // the last revision that was acknowledged
	puts  atomic.Uint64 // how many were acknowledged
	lost  atomic.Bool   // a read returned less than was acknowledged
}

const memoryKey = "count"

// StartMemoryLoad creates the bucket and returns after MemoryWarmUp puts. The puts continue until the test ends. js must
// reconnect.
func StartMemoryLoad(t testing.TB, js jetstream.JetStream, replicas int) *MemoryLoad {
	t.Helper()
	name := fmt.Sprint("busy_memory_", replicas)
	l := &MemoryLoad{Stream: "KV_" + name, t: t}
	wait.For(t, "bucket "+name, func() (err error) {
		l.kv, err = js.CreateKeyValue(context.Background(), jetstream.KeyValueConfig{Bucket: name, Replicas: replicas, Storage: jetstream.MemoryStorage})
		return err
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { l.run(ctx) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	wait.True(t, "the warm-up of "+name, func() bool { return l.acked.Load() >= MemoryWarmUp })
	return l
}

func (l *MemoryLoad) run(ctx context.Context) {
	var revision uint64
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		next, err := l.kv.Update(attempt, memoryKey, strconv.AppendUint(nil, revision+1, 10), revision)
		if err == nil {
			revision = next
			l.acked.Store(next)
			l.puts.Add(1)
		} else if stored, err := l.read(attempt); err == nil {
			if stored < revision {
				l.lost.Store(true)
			}
			revision = stored
		}
		cancel()
		if revision >= MemoryWarmUp || err != nil {
			time.Sleep(5 * time.Millisecond) // The test's own load needs the CPU.
		}
	}
}

// read returns the stored count.
func (l *MemoryLoad) read(ctx context.Context) (uint64, error) {
	e, err := l.kv.Get(ctx, memoryKey)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	// A bucket that has lost its contents continues at a higher revision, so its first count is not its revision.
	if count := string(e.Value()); count != strconv.FormatUint(e.Revision(), 10) && (count != "1" || !l.lost.Load()) {
		l.t.Errorf("%s has the count %s at revision %d", l.Stream, e.Value(), e.Revision())
	}
	return e.Revision(), nil
}

// Verify fails the test unless the bucket has every acknowledged put, and accepts more. It applies until a majority of the
// replicas restarts together.
func (l *MemoryLoad) Verify() {
	l.t.Helper()
	l.AwaitPuts()
	if l.lost.Load() {
		l.t.Fatalf("%s has lost acknowledged puts", l.Stream)
	}
}

// AwaitPuts fails the test unless the bucket accepts puts. It may have restarted empty.
func (l *MemoryLoad) AwaitPuts() {
	l.t.Helper()
	before := l.puts.Load() + 1 // One may have been in flight.
	wait.True(l.t, "puts to "+l.Stream, func() bool { return l.puts.Load() > before })
}
