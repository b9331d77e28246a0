//go:build unix

package stream

import (
	"errors"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// BenchmarkRetainedRead reads a full window halfway between two checkpoints. With "busy", a log entry of puts precedes
// each operation, and is not measured. Use a fixed number of operations, such as -benchtime 200x.
func BenchmarkRetainedRead(b *testing.B) {
	const keys, changes = 100_000, 500
	w := newRetainedLoad(b, "file", keys, "8s")
	w.overwrite(200_000)
	resume := func(a *changelog.Archive, filters []string, from uint64, n int) {
		var plan changelog.Plan
		for more := true; more && n > 0; n-- {
			m, next, inside := plan.Next(a, filters, from)
			if !inside {
				b.Fatalf("revision %d is outside the window: %v", from, a.Err())
			}
			from, more = m.Seq+1, next
		}
	}
	random := rand.New(rand.NewPCG(1, 1))
	for _, op := range []struct {
		name string
		run  func(a *changelog.Archive, from uint64)
	}{
		{"get", func(a *changelog.Archive, from uint64) {
			for range 50 {
				a.Get(loadKey(random.IntN(keys)), changelog.Moment{Seq: from})
			}
		}},
		{"log", func(a *changelog.Archive, from uint64) {
			a.LastChanges(nil, a.Resume, from, changes, func(*changelog.Record) bool { return true })
		}},
		{"log-key", func(a *changelog.Archive, from uint64) {
			for range 5 {
				a.LastChanges([]string{loadKey(random.IntN(keys))}, a.Resume, from, 20, func(*changelog.Record) bool { return true })
			}
		}},
		{"resume", func(a *changelog.Archive, from uint64) { resume(a, nil, from, changes) }},
	} {
		must(b, w.engine.Checkpoint())
		w.overwrite(15_000)
		for _, age := range []uint64{2_000, 90_000} {
			for _, busy := range []bool{false, true} {
				b.Run(op.name+"/age="+strconv.FormatUint(age, 10)+map[bool]string{true: "/busy"}[busy], func(b *testing.B) {
					var spent int64
					for range b.N {
						if busy {
							w.overwrite(loadPerEntry)
						}
						start := processCPU(b)
						f := w.engine.Freeze()
						a := changelog.OpenArchive(f)
						op.run(a, f.State().LastSeq-age-random.Uint64N(age/4))
						must(b, a.Err())
						f.Release()
						spent += int64(processCPU(b) - start)
					}
					b.ReportMetric(float64(spent)/float64(b.N), "cpu-ns/op")
				})
			}
		}
	}
	must(b, errors.Join(w.engine.Close(), w.store.Close()))
}
