package memory

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// bucket keeps one message per key in an engine, and a model of it.
type bucket struct {
	t    *testing.T
	e    *Engine
	last uint64
	keys map[string]storage.Message
}

func newBucket(t *testing.T) *bucket {
	return &bucket{t: t, e: New(), keys: make(map[string]storage.Message)}
}

func (b *bucket) change(fn func(tx storage.Tx) error) {
	b.t.Helper()
	at := storage.Applied{Index: b.e.Applied().Index + 1}
	tx := b.e.BeginInPlace()
	if err := fn(tx); err != nil {
		b.t.Fatal(err)
	}
	if err := tx.Commit(at); err != nil {
		b.t.Fatal(err)
	}
}

func (b *bucket) put(key string, size int) {
	b.last++
	m := storage.Message{Seq: b.last, Time: int64(b.last), Subject: key, Data: bytes.Repeat([]byte{byte(b.last)}, size)}
	b.change(func(tx storage.Tx) error {
		if _, err := tx.Remove(b.keys[key].Seq); err != nil {
			return err
		}
		return tx.Append(m)
	})
	b.keys[key] = m
}

func (b *bucket) remove(key string) {
	b.change(func(tx storage.Tx) error {
		_, err := tx.Remove(b.keys[key].Seq)
		return err
	})
	delete(b.keys, key)
}

// expect checks every message, and that the chunks take at most limit bytes.
func (b *bucket) expect(limit int) {
	b.t.Helper()
	held := 0
	for _, c := range b.e.View().chunks {
		held += len(c.buf)
	}
	if held > limit {
		b.t.Fatalf("chunks take %d bytes for %d bytes of messages, want at most %d", held, b.e.State().Bytes, limit)
	}
	for key, want := range b.keys {
		if got, err := b.e.Load(want.Seq); err != nil || got.Subject != key || !bytes.Equal(got.Data, want.Data) {
			b.t.Fatalf("key %s differs: %v", key, err)
		}
	}
}

func expectFrozen(t *testing.T, frozen storage.Frozen, want map[string]storage.Message) {
	t.Helper()
	found := 0
	err := frozen.Walk(func(m *storage.Message) error {
		found++
		if m.Seq != want[m.Subject].Seq || !bytes.Equal(m.Data, want[m.Subject].Data) {
			return fmt.Errorf("key %s has changed", m.Subject)
		}
		return nil
	}, func(string, []byte) error { return nil })
	if err != nil || found != len(want) {
		t.Fatalf("the frozen view has %d of %d keys: %v", found, len(want), err)
	}
}

// Small messages that stay keep the chunks of overwritten ones alive. Writes must free those themselves, because they
// can outrun Compact.
func TestWritesBoundMemory(t *testing.T) {
	for seed, size := range []int{100, 3000, 30_000, 200_000, 700_000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			r, b := rand.New(rand.NewPCG(uint64(seed), 1)), newBucket(t)
			frozen, then, peak := b.e.Freeze(), maps.Clone(b.keys), 0
			for i := range 300 {
				for written := 0; written < 20_000; written += size {
					b.put(fmt.Sprint("hot", r.IntN(3)), size/2+r.IntN(size))
					peak = max(peak, int(b.e.State().Bytes))
				}
				b.put(fmt.Sprint("kept", i), 1)
				if i%20 == 0 {
					b.expect(6*peak + 256<<10)
					expectFrozen(t, frozen, then)
					frozen, then = b.e.Freeze(), maps.Clone(b.keys)
				}
			}
		})
	}
}

func TestEmptyEngineKeepsNoLargeChunk(t *testing.T) {
	b := newBucket(t)
	b.put("large", 1<<20)
	b.remove("large")
	b.expect(0)
	b.put("small", 1)
	b.expect(chunkBytesMin)
}

func TestCompactFreesWhatWasRemoved(t *testing.T) {
	b := newBucket(t)
	for i := range 400 {
		b.put(fmt.Sprint("large", i), 30_000)
		b.put(fmt.Sprint("small", i), 1)
	}
	for i := range 400 {
		b.remove(fmt.Sprint("large", i))
	}
	dirty := b.e.Dirty()
	if more, err := b.e.Compact(); more || err != nil || b.e.Dirty() != dirty {
		t.Errorf("more is %t, error %v, dirty bytes went from %d to %d", more, err, dirty, b.e.Dirty())
	}
	b.expect(128 << 10)
}
