package stream

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// callsMax bounds the engine calls of one log entry. BenchmarkLargeRemoval measures their CPU time.
var callsMax = map[string]int64{"memory": 2500, "file": 2600, "rocksdb": 1600}

func (w *stepWorld) checkCalls(engine string) {
	w.t.Helper()
	w.t.Logf("at most %d engine calls in a log entry, %d in all", w.longest, w.total)
	if w.longest > callsMax[engine] {
		w.t.Errorf("want at most %d in an entry", callsMax[engine])
	}
}

// checkErased requires that no record of the window has a value any more, whether or not a read would hide it.
func (w *stepWorld) checkErased() {
	w.t.Helper()
	w.AuxRange(storage.AuxRetained, func(key string, value []byte) bool {
		if bytes.Contains(value, []byte("a value")) || strings.HasPrefix(key, "retain/e/") {
			w.t.Fatalf("record %q is left: %q", key, value)
		}
		return true
	})
}

func TestLargeRemovalsTakeShortSteps(t *testing.T) {
	keys := 48_000
	if testing.Short() {
		keys = 1500
	}
	for _, engine := range []string{"file", "rocksdb"} {
		for _, op := range largeRemovals {
			t.Run(engine+"/"+op.name, func(t *testing.T) {
				w := op.prepare(t, engine, "1h", keys)
				op.run(w, keys)
				if op.erases {
					if n := w.readable("gone.>"); n > 0 {
						t.Errorf("%d values are readable after the purge", n)
					}
				}
				w.settle()
				w.checkCalls(engine)
				if op.erases {
					w.checkErased()
				}
				if st := w.State(); st.Msgs > uint64(keys) && st.LastSeq < 4*uint64(keys) {
					t.Errorf("the operation is incomplete: %+v", st)
				}
			})
		}
	}
}

// Each of the purges has more retained revisions than a step erases, and they arrive faster than they complete.
func TestManyUnfinishedPurgesTakeShortSteps(t *testing.T) {
	const purges, revisions = 80, 60
	for name, purge := range map[string]func(w *stepWorld, key string) []byte{
		"marker": func(_ *stepWorld, key string) []byte { return AppendPublish(nil, key+".x", []byte(purgeHeader), nil) },
		"key":    func(_ *stepWorld, key string) []byte { return EncodePurge(&Purge{Filter: key + ".x", Most: 100}) },
		"filter": func(_ *stepWorld, key string) []byte { return EncodePurge(&Purge{Filter: key + ".>", Most: 100}) },
		"mirror": func(w *stepWorld, key string) []byte {
			last := w.State().LastSeq
			removal := api.KeyRemoval{Subject: key + ".x", Seq: last, Purged: true}
			return AppendMirroredRemovals(nil, last, []api.KeyRemoval{removal, removal}) // A mirror may repeat one.
		},
	} {
		for _, engine := range []string{"file", "rocksdb"} {
			t.Run(name+"/"+engine, func(t *testing.T) {
				config := retainConfig(1, "1h")
				if name == "mirror" {
					asMirror(&config)
				}
				w := newStepWorld(t, engine, config)
				w.configure()
				w.fill("k.%d.x", purges, revisions)
				w.apply(EncodeWindowStep(2))
				w.longest, w.total = 0, 0
				for i := range purges {
					w.apply(purge(w, fmt.Sprint("k.", i)))
					if i != 64 && i != purges-1 {
						continue
					}
					if n := w.readable("k.>"); n != (purges-1-i)*revisions {
						t.Fatalf("%d values are readable after purge %d", n, i+1)
					}
				}
				w.open()
				if n := w.readable("k.>"); n > 0 {
					t.Errorf("%d values are readable after a restart", n)
				}
				if w.longest >= revisions*3 { // Erasing a revision takes at least three calls.
					t.Errorf("a log entry made %d engine calls, so a purge did not wait", w.longest)
				}
				w.apply(EncodeWindowStep(StepSizesOf(&w.config).Window))
				w.settle()
				w.checkCalls(engine)
				w.checkErased()
			})
		}
	}
}

// Random purges pile up behind a tiny step. A replica that keeps restarting must store the same bytes, and
// reads must match those of a bucket that erases everything immediately.
func TestWaitingPurgesMatchImmediateOnes(t *testing.T) {
	for seed := range uint64(3) {
		rng := rand.New(rand.NewPCG(seed, 99))
		var worlds []*stepWorld
		for _, engine := range []string{"memory", retainEngines[seed], "memory"} {
			w := newStepWorld(t, engine, retainConfig(1+int64(seed%2), "1h"))
			w.config.Storage, w.config.Metadata = 0, map[string]string{api.MetadataRetain: "1h"}
			w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: 1, Retains: true, Links: true, Stepwise: true}))
			w.fill("k.%d.x", 150, 12)
			worlds = append(worlds, w)
		}
		steady, restarted, immediate := worlds[0], worlds[1], worlds[2]
		steady.apply(EncodeWindowStep(1))
		restarted.apply(EncodeWindowStep(1))
		parked := false
		for i := range 400 {
			key := fmt.Sprint("k.", rng.IntN(150))
			command := AppendPublish(nil, key+".x", nil, []byte("a value"))
			switch n := rng.IntN(100); {
			case n < 40:
				command = AppendPublish(nil, key+".x", []byte(purgeHeader), nil)
			case n < 60:
				command = EncodePurge(&Purge{Filter: key + ".x", Seq: 1 + rng.Uint64N(steady.State().LastSeq)})
			case n < 70:
				command = EncodePurge(&Purge{Filter: key + ".>"})
			case n < 73:
				command = EncodePurge(&Purge{Filter: "k.*.x", Seq: 1 + rng.Uint64N(400)})
			}
			for _, w := range worlds {
				w.apply(command)
			}
			restarted.open()
			if i%80 != 79 {
				continue
			}
			steady.AuxRange("retain/e/", func(string, []byte) bool { parked = true; return false })
			immediate.settle()
			if want := immediate.readable(">"); steady.readable(">") != want || restarted.readable(">") != want {
				t.Fatalf("seed %d: %d and %d values are readable, want %d", seed, steady.readable(">"), restarted.readable(">"), want)
			}
			if !bytes.Equal(steady.window(), restarted.window()) {
				t.Fatalf("seed %d: the replicas have diverged", seed)
			}
		}
		steady.apply(EncodeWindowStep(100))
		steady.settle()
		if got, want := steady.s.StoredBytes(), immediate.s.StoredBytes(); got != want || !parked {
			t.Errorf("seed %d: %d bytes are left, want %d; a purge was parked: %t", seed, got, want, parked)
		}
	}
}

func (w *stepWorld) window() (records []byte) {
	w.AuxRange(storage.AuxRetained, func(key string, value []byte) bool {
		records = append(append(records, key...), value...)
		return true
	})
	return records
}

// Most keys do not match, and most of those that do have retained revisions that only the engine leads to.
func TestErasureFindsSparseKeys(t *testing.T) {
	for _, engine := range retainEngines {
		w := newStepWorld(t, engine, retainConfig(1, "1h"))
		w.configure()
		w.fill("k.%d.x", 1000, 3)
		w.fill("k.%d00.y", 20, 2)
		bound := w.State().LastSeq + 1
		w.fill("k.%d00.y", 20, 1)
		w.apply(EncodeWindowStep(2), EncodePurge(&Purge{Filter: "k.*.y", Seq: bound}))
		w.settle()
		if x, y := w.readable("k.*.x"), w.readable("k.*.y"); x != 3000 || y != 20 || w.s.window.Load().Erasing() {
			t.Errorf("%s: %d and %d values are left", engine, x, y)
		}
	}
}

func TestParkedPurgesEndWithTheWindow(t *testing.T) {
	w := newStepWorld(t, "memory", retainConfig(1, "1h"))
	w.configure()
	w.fill("k.%d", 200, 10)
	w.write("k.%d", 200, 200, purgeHeader)
	w.config.Metadata = nil
	w.now += time.Minute
	w.configure()
	w.settle()
	if left := w.window(); len(left) > 0 {
		t.Errorf("%d bytes of the window are left", len(left))
	}
}

func TestUpgradedWindowGetsAStep(t *testing.T) {
	w := newStepWorld(t, "memory", retainConfig(1, "1h"))
	w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: 1, Retains: true, Links: true})) // from before Stepwise
	w.fill("k.%d", 1, 5000)
	if !w.s.NeedsWindowStep() {
		t.Fatal("the bucket keeps its former budget")
	}
	w.apply(EncodeWindowStep(StepSizesOf(&w.config).Window))
	w.open()
	w.write("k.%d", 1, 1, purgeHeader)
	if w.s.NeedsWindowStep() || w.readable(">") > 0 {
		t.Errorf("the command is still needed: %t; %d values are readable", w.s.NeedsWindowStep(), w.readable(">"))
	}
	w.settle()
	w.checkCalls("memory")
	w.checkErased()
}

func TestOnlyCopiesOnRocksDBLimitTheirEntries(t *testing.T) {
	origin, rocks := &api.StreamSource{Name: "KV_origin"}, map[string]string{api.MetadataStorage: api.StorageRocksDB}
	for name, c := range map[string]struct {
		config api.StreamConfig
		want   int
	}{
		"rocksdb mirror": {api.StreamConfig{Metadata: rocks, Mirror: origin}, 48},
		"rocksdb source": {api.StreamConfig{Metadata: rocks, Sources: []*api.StreamSource{origin}}, 48},
		"rocksdb bucket": {api.StreamConfig{Metadata: rocks}, 0},
		"file mirror":    {api.StreamConfig{Mirror: origin}, 0},
	} {
		c.config.Storage = api.FileStorage
		if got := EntryCommands(&c.config); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, c.want)
		}
	}
}
