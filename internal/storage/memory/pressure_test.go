package memory

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

func (b *bucket) press(p Pressure) { b.e.gauge.measure = func() Pressure { return p } }

// rewrite puts random keys, but only the first few of each 32, so that no chunk ever becomes empty.
func (b *bucket) rewrite(keys, hot, puts, size int) {
	r := rand.New(rand.NewPCG(uint64(hot), 1))
	for range puts {
		b.put(fmt.Sprint(32*r.IntN(keys/32)+r.IntN(hot)), size)
	}
}

func (b *bucket) fill(keys, size int) {
	for i := range keys {
		b.put(fmt.Sprint(i), size)
	}
}

func (b *bucket) compact() {
	b.t.Helper()
	for range 100 {
		more, err := b.e.Compact()
		if err != nil {
			b.t.Fatal(err)
		}
		if !more {
			return
		}
	}
	b.t.Fatal("the compaction does not end")
}

func TestWritesKeepLittleGarbageUnderPressure(t *testing.T) {
	const keys, size = 960, 16_000
	for _, hot := range []int{3, 7, 15, 32} {
		b := newBucket(t)
		b.press(Exhausted)
		b.fill(keys, size)
		for range 10 {
			b.rewrite(keys, hot, keys/5, size)
			b.expect(keys*size*6/5 + chunkBytesMax)
			if b.e.Overfull() {
				t.Fatalf("%d hot keys of 32: the engine is overfull", hot)
			}
		}
	}
}

// Each of these values leaves almost half of its chunk unused, and moving it would gain nothing.
func TestUnusedRoomIsNoGarbage(t *testing.T) {
	b := newBucket(t)
	b.press(Exhausted)
	b.fill(32, 270_000)
	b.rewrite(32, 32, 32, 270_000)
	b.compact()
	if b.e.Overfull() {
		t.Error("the engine is overfull")
	}
}

func TestOverfullUntilGarbageIsFreed(t *testing.T) {
	const keys, size = 960, 16_000
	b := newBucket(t)
	b.fill(keys, size)
	b.press(Exhausted)
	view, then, before := b.e.Freeze(), maps.Clone(b.keys), b.e.gauge.allocated.Load()
	b.rewrite(keys, 15, keys/2, size)
	if grown := b.e.gauge.allocated.Load() - before; grown > keys/2*size+pinnedBytesMax {
		t.Errorf("the engine has copied chunks that a view keeps, and allocated %d bytes", grown)
	}
	b.compact()
	if !b.e.Overfull() {
		t.Error("a view keeps garbage, but the engine is not overfull")
	}
	expectFrozen(t, view, then)
	view.Release()
	b.compact()
	if b.e.Overfull() {
		t.Error("the engine stays overfull")
	}
	b.expect(keys*size*6/5 + chunkBytesMax)
}

func TestFreedEngineReportsNoKeyAsMissing(t *testing.T) {
	b := newBucket(t)
	b.put("key", 10)
	b.e.Free()
	if _, err := b.e.Load(1); err == nil || errors.Is(err, storage.ErrNotFound) {
		t.Errorf("Load returns %v", err)
	}
	if b.e.Err() == nil || b.e.Freeze().Err() == nil {
		t.Error("the engine or its view reports no error")
	}
}
