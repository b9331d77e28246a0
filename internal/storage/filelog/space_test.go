package filelog_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/storagetest"
)

// The blocks take at most twice what is live and one block, whatever is overwritten or removed, once
// compaction has nothing more to do and a checkpoint has passed.
func TestEngineSpaceBounded(t *testing.T) {
	const keys, blockBytes = 3000, 64 << 10
	loads := map[string]func(rng *rand.Rand, i int) int{
		"each in turn": func(_ *rand.Rand, i int) int { return i % keys },
		"any":          func(rng *rand.Rand, _ int) int { return rng.IntN(keys) },
		"mostly a few": func(rng *rand.Rand, _ int) int {
			return int(float64(keys) * rng.Float64() * rng.Float64() * rng.Float64())
		},
		"only ten": func(rng *rand.Rand, i int) int { return min(i, rng.IntN(10)+max(0, keys-i)) },
	}
	for name, load := range loads {
		t.Run(name, func(t *testing.T) {
			fs, rng := vfs.NewMem(), rand.New(rand.NewPCG(4, 4))
			e := open(t, fs, filelog.WithBlockBytes(blockBytes, blockBytes), filelog.WithCompactBytes(32<<10))
			defer e.Close()
			most := 0.0
			for i := range 12 * keys {
				put(t, e, load(rng, i))
				if i%1000 == 999 {
					most = max(most, rested(t, fs, e, blockBytes))
				}
			}
			removeMost(t, e, rng)
			most = max(most, rested(t, fs, e, blockBytes))
			t.Logf("at most %.2f of what is live, less one block", most)
		})
	}
}

// rested checkpoints, compacts and checkpoints, and checks the bound. It returns how often what is live
// fits into the blocks, of which one does not count.
func rested(t *testing.T, fs vfs.FS, e storage.Engine, blockBytes int64) float64 {
	t.Helper()
	if err := e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	steps := 0
	for more := true; more; steps++ {
		var err error
		if more, err = e.Compact(); err != nil {
			t.Fatal(err)
		}
		if steps > 10_000 {
			t.Fatal("compaction does not end")
		}
	}
	promised := e.Reclaimable()
	before := blockFiles(t, fs)
	if err := e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	taken, live := blockFiles(t, fs), int64(e.State().Bytes)
	if back := before - taken; promised > 0 && (back > promised || back < promised/2) {
		t.Errorf("the checkpoint gave back %d bytes, where %d were promised", back, promised)
	}
	// What is moved after the checkpoint is not durable before the next one: that block is let be.
	if taken > 2*live+live/20+blockBytes {
		t.Errorf("%d bytes of blocks for %d live", taken, live)
	}
	return float64(taken-blockBytes) / float64(live)
}

func blockFiles(t *testing.T, fs vfs.FS) int64 {
	t.Helper()
	return filesNamed(t, fs, "block-")
}

// filesNamed returns the size of the engine's files whose names begin with prefix.
func filesNamed(t *testing.T, fs vfs.FS, prefix string) (bytes int64) {
	t.Helper()
	names, err := fs.List("store/e")
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range names {
		if info, err := fs.Stat("store/e/" + n); err == nil && strings.HasPrefix(n, prefix) {
			bytes += info.Size()
		}
	}
	return bytes
}

// removeMost removes nine of ten keys.
func removeMost(t *testing.T, e storage.Engine, rng *rand.Rand) {
	t.Helper()
	tx := e.Begin()
	for key := range 3000 {
		if st, ok := tx.Subject(fmt.Sprintf("$KV.b.%06d", key)); ok && rng.IntN(10) > 0 {
			if _, err := tx.Remove(st.Last); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := tx.Commit(storage.Applied{Index: e.Applied().Index + 1}); err != nil {
		t.Fatal(err)
	}
}

// Quotas count live messages, so an engine that has shrunk must not keep its active block or its old index file.
func TestQuietEngineFreesItsFiles(t *testing.T) {
	const keys = 20_000
	for name, kept := range map[string]int{"empty": 0, "nearly empty": 3, "still written": 3} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			e := open(t, fs)
			for key := range keys {
				put(t, e, key)
			}
			rested(t, fs, e, 4<<20)
			tx := e.Begin()
			for seq := 1; seq <= keys-kept; seq++ {
				if _, err := tx.Remove(uint64(seq)); err != nil {
					t.Fatal(err)
				}
			}
			if err := tx.Commit(storage.Applied{Index: keys + 1}); err != nil {
				t.Fatal(err)
			}
			for range 12 {
				if name == "still written" {
					put(t, e, keys-1)
				}
				rested(t, fs, e, 4<<20)
			}
			if n := filesNamed(t, fs, ""); n > 16<<10 {
				t.Errorf("%d bytes of files, %d of them in blocks, for %d messages", n, blockFiles(t, fs), kept)
			}

			put(t, e, 0)
			if err := errors.Join(e.Checkpoint(), e.Close()); err != nil {
				t.Fatal(err)
			}
			e = open(t, fs)
			defer e.Close()
			if err := storagetest.Verify(e); err != nil || e.State().Msgs != uint64(kept+1) {
				t.Errorf("%d messages after reopening, error %v", e.State().Msgs, err)
			}
		})
	}
}

// A new block costs a file and several fsyncs, so an engine that is being overwritten fills its block first.
func TestBusyEngineKeepsItsBlock(t *testing.T) {
	fs := vfs.NewMem()
	e := open(t, fs)
	defer e.Close()
	for size := int64(0); size < 1<<20; {
		for range 300 {
			put(t, e, 0)
		}
		rested(t, fs, e, 4<<20)
		before := size
		if size = blockFiles(t, fs); size <= before {
			t.Fatalf("the blocks went from %d to %d bytes", before, size)
		}
	}
}
