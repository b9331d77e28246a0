package filelog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// LoadNewest agrees with a model across overwrites, erasures, discarded changes, compaction and snapshots. The cache is
// used, and gives its memory back.
func TestLoadNewest(t *testing.T) {
	const keys = 6000
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := OpenStore(vfs.NewMem(), "file", WithBlockBytes(256<<10, 256<<10))
	check(err)
	engine, err := store.Open("e", storage.Options{})
	check(err)
	e, rng, model, hits := engine.(*Engine), rand.New(rand.NewPCG(1, 1)), map[string]uint64{}, 0
	value := func(seq uint64) []byte { return bytes.Repeat(fmt.Appendf(nil, "%08d", seq), int(seq%150)) }
	read := func() {
		for range 500 {
			subject := fmt.Sprint("k.", rng.IntN(keys))
			if en, ok := e.View().Newest(subject); ok && e.burst.has(en.Loc) {
				hits++
			}
			m, err := e.LoadNewest(subject)
			if seq := model[subject]; seq == 0 && !errors.Is(err, storage.ErrNotFound) ||
				seq != 0 && (err != nil || m.Seq != seq || m.Subject != subject || !bytes.Equal(m.Data, value(seq))) {
				t.Fatalf("%s: revision %d, %v; want revision %d", subject, m.Seq, err, seq)
			}
		}
	}
	for round := range 100 {
		tx, changed := e.begin(), map[string]uint64{}
		for range 100 {
			subject, seq := fmt.Sprint("k.", rng.IntN(keys)), tx.State().LastSeq+1
			if st, ok := tx.Subject(subject); ok {
				_, err := tx.Erase(st.Last)
				check(err)
			}
			changed[subject] = 0
			if rng.IntN(10) > 0 {
				check(tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: subject, Data: value(seq)}))
				changed[subject] = seq
			}
		}
		read()
		if round%7 == 0 {
			tx.Discard()
			continue
		}
		check(tx.Commit(storage.Applied{Index: uint64(round + 1), Term: 1}))
		for subject, seq := range changed {
			model[subject] = seq
		}
		switch round % 30 {
		case 10, 20:
			check(e.Checkpoint())
			_, err := e.Compact()
			check(err)
		case 25:
			var snapshot bytes.Buffer
			_, err := e.WriteSnapshot(&snapshot)
			check(errors.Join(err, e.InstallSnapshot(&snapshot, nil)))
		}
	}
	if hits < 10_000 || store.bursts.Load() == 0 {
		t.Errorf("%d hits in a cache of %d bytes", hits, store.bursts.Load())
	}
	for range burstIdleCalls {
		_, err := e.Compact()
		check(err)
	}
	if n := store.bursts.Load(); n != 0 {
		t.Errorf("an idle engine caches %d bytes", n)
	}
	read()
	check(e.Close())
	if store.bursts.Load() != 0 {
		t.Errorf("a closed engine caches %d bytes", store.bursts.Load())
	}
}

func (c *burstCache) has(at index.Loc) bool {
	from := at.Offset % burstStride
	return len(c.stretches[uint64(at.Block)<<32|uint64(at.Offset-from)]) >= int(from+at.Len)
}

func TestFullBurstCacheStartsOverAndDamageIsReported(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := OpenStore(vfs.NewMem(), "file")
	check(err)
	engine, err := store.Open("e", storage.Options{})
	check(err)
	defer engine.Close()
	e := engine.(*Engine)
	tx := e.begin()
	for seq := uint64(1); seq <= 100; seq++ {
		check(tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: fmt.Sprint("k.", seq), Data: make([]byte, 500)}))
	}
	check(errors.Join(tx.Commit(storage.Applied{Index: 1, Term: 1}), e.Checkpoint()))
	e.rest()
	read := func(subject string) (cached bool) {
		t.Helper()
		_, err := e.LoadNewest(subject)
		check(err)
		en, _ := e.View().Newest(subject)
		return e.burst.has(en.Loc)
	}
	store.bursts.Add(allBurstBytes - burstStretchBytes) // Other engines leave room for one stretch.
	if !read("k.1") || read("k.100") {
		t.Fatalf("the cache has %d stretches, want the first one", len(e.burst.stretches))
	}
	e.burst.misses.Store(burstMissesMax - 1)
	read("k.100")
	if !read("k.100") || read("k.1") {
		t.Fatal("a full cache does not follow the reads")
	}

	e.burst.clear()
	damaged, _ := e.View().Newest("k.2")
	check(e.View().block(damaged.Loc.Block).use(true, func(f vfs.File) error {
		_, err := f.WriteAt([]byte{1}, int64(damaged.Loc.Offset+100))
		return err
	}))
	if !read("k.1") {
		t.Error("a damaged neighbor keeps a record out of the cache")
	}
	if _, err := e.LoadNewest("k.2"); !errors.As(err, new(*storage.CorruptError)) || e.Err() == nil {
		t.Errorf("a damaged record was read with %v, and Err is %v", err, e.Err())
	}
}
