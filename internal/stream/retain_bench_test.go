//go:build unix

package stream

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// BenchmarkRetainedPut overwrites random keys with and without a retention window. cpu-ns/op includes checkpoints,
// compaction and garbage collection, so use a fixed number of puts, such as -benchtime 1000000x. A window of 8s is full
// after 128,000 puts.
func BenchmarkRetainedPut(b *testing.B) {
	for _, kind := range retainEngines {
		for _, keys := range []int{20_000, 100_000, 500_000} {
			for _, window := range []string{"none", "format8", "24h", "8s"} {
				b.Run(fmt.Sprintf("%s/keys=%d/%s", kind, keys, window), func(b *testing.B) {
					benchmarkRetainedPut(b, kind, keys, window)
				})
			}
		}
	}
}

func benchmarkRetainedPut(b *testing.B, kind string, keys int, window string) {
	w := newRetainedLoad(b, kind, keys, window)
	b.ReportAllocs()
	b.ResetTimer()
	start := processCPU(b)
	w.overwrite(b.N)
	b.ReportMetric(float64(processCPU(b)-start)/float64(b.N), "cpu-ns/op")
	b.StopTimer()
	must(b, errors.Join(w.engine.Close(), w.store.Close()))
}

const loadPerEntry = 16

// retainedLoad writes to one replica of a bucket, and maintains its engine as a server does.
type retainedLoad struct {
	*retainWorld
	store    storage.Store
	keys     int
	source   *rand.ChaCha8
	commands [loadPerEntry][]byte
}

func loadKey(i int) string { return "$KV.B.key." + strconv.Itoa(i) }

// newRetainedLoad returns a bucket in which each key was written once.
func newRetainedLoad(b *testing.B, kind string, keys int, window string) *retainedLoad {
	paging := filelog.WithPaging(func() bool { return true })
	store, err := map[string]func() (storage.Store, error){
		"memory":  func() (storage.Store, error) { return memory.NewStore(), nil },
		"file":    func() (storage.Store, error) { return filelog.OpenStore(vfs.Default, b.TempDir(), paging) },
		"rocksdb": func() (storage.Store, error) { return lsm.OpenStore(vfs.Default, b.TempDir()) },
	}[kind]()
	must(b, err)
	w := &retainedLoad{store: store, keys: keys, source: rand.NewChaCha8([32]byte{})}
	w.retainWorld = &retainWorld{t: b, twin: newWorld(b), stores: map[string]storage.Store{kind: store}, links: window != "format8",
		config: retainConfig(1, strings.Replace(window, "format8", "24h", 1))}
	w.open(kind)
	w.configure()
	w.write(keys, func(i int) int { return i })
	return w
}

func (w *retainedLoad) overwrite(n int) {
	random := rand.New(w.source)
	w.write(n, func(int) int { return random.IntN(w.keys) })
}

func (w *retainedLoad) write(n int, key func(i int) int) {
	const (
		maintainEvery   = 1024     // entries
		checkpointBytes = 16 << 20 // as in a server
	)
	value := make([]byte, 128)
	for done := 0; done < n; done += loadPerEntry {
		for i := range w.commands {
			_, _ = w.source.Read(value) // It never fails.
			w.commands[i] = AppendPublish(w.commands[i][:0], loadKey(key(done+i)), nil, value)
		}
		w.twin.index++
		stamp := int64(w.twin.now) + int64(w.twin.index)*int64(time.Millisecond)
		_, err := w.s.Apply(replica.Entry{Index: w.twin.index, Term: 1}, stamp, w.commands[:])
		must(w.t, err)
		if w.twin.index%maintainEvery != 0 {
			continue
		}
		if w.engine.Dirty() >= checkpointBytes {
			must(w.t, w.engine.Checkpoint())
		}
		_, err = w.engine.Compact()
		must(w.t, err)
	}
}

func processCPU(b *testing.B) time.Duration {
	var usage syscall.Rusage
	must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
