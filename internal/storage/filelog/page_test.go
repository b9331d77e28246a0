package filelog

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/sim/simfs"
)

// pagedEngine is an engine with tiny pages and little memory for pending changes, and what it should hold.
type pagedEngine struct {
	*Engine
	t     *testing.T
	fs    *simfs.FS
	allow bool
	model map[string]string
}

func openPaged(t *testing.T, fs *simfs.FS, allow bool, model map[string]string) *pagedEngine {
	t.Helper()
	p := &pagedEngine{t: t, fs: fs, allow: allow, model: model}
	store, err := OpenStore(fs, "store", WithPaging(func() bool { return p.allow }), WithBlockBytes(8<<10, 64<<10), func(s *Store) {
		s.tuning.pageBytes, s.tuning.pendingBytesMin, s.tuning.pendingBytesMax = 256, 1<<10, 8<<10
		s.tuning.allSmallBytes = 0
	})
	p.must(err)
	e, err := store.Open("e", storage.Options{Compress: len(model)%2 == 1})
	p.must(err)
	p.Engine = e.(*Engine)
	return p
}

func (p *pagedEngine) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func randomKey(r *rand.Rand) string {
	return fmt.Sprint([]string{"config", "retain/k/", storage.AuxBulk, storage.AuxBulk, "schedule"}[r.IntN(5)], r.IntN(400))
}

// change commits random changes, of which one in deleteEvery is a deletion.
func (p *pagedEngine) change(r *rand.Rand, deleteEvery int) {
	tx := p.BeginInPlace()
	for range r.IntN(30) {
		if key := randomKey(r); r.IntN(deleteEvery) == 0 {
			tx.DeleteAux(key)
			delete(p.model, key)
		} else {
			p.model[key] = strings.Repeat(fmt.Sprint(r.Uint32()), r.IntN(3)*r.IntN(60))
			tx.SetAux(key, []byte(p.model[key]))
		}
	}
	p.sample(r, tx)
	p.must(tx.Commit(storage.Applied{Index: tx.Applied().Index + 1}))
}

// sample compares one lookup and one short scan with the model.
func (p *pagedEngine) sample(r *rand.Rand, reader storage.Reader) {
	p.t.Helper()
	from := randomKey(r)
	want, exists := p.model[from]
	if got, ok := reader.Aux(from); ok != exists || string(got) != want {
		p.t.Fatalf("%s is %q, %t; want %q, %t", from, got, ok, want, exists)
	}
	p.expect(reader, p.model, from[:r.IntN(len(from))], from, 1+r.IntN(20))
}

func (p *pagedEngine) expect(reader storage.Reader, model map[string]string, prefix, from string, limit int) {
	p.t.Helper()
	var got, want []string
	reader.AuxFrom(prefix, from, func(key string, value []byte) bool {
		got = append(got, key+"="+string(value))
		return len(got) < limit
	})
	for _, key := range slices.Sorted(maps.Keys(model)) {
		if key >= from && strings.HasPrefix(key, prefix) && len(want) < limit {
			want = append(want, key+"="+model[key])
		}
	}
	p.must(reader.Err())
	if !slices.Equal(got, want) {
		p.t.Fatalf("prefix %q from %q:\n got %.30q\nwant %.30q", prefix, from, got, want)
	}
}

func (p *pagedEngine) expectAll() { p.t.Helper(); p.expect(p, p.model, "", "", len(p.model)+1) }

// settle lets the engine finish its background work.
func (p *pagedEngine) settle() {
	for range 5 * lapCalls {
		_, err := p.Compact()
		p.must(errors.Join(err, p.Checkpoint()))
	}
}

func (p *pagedEngine) pagedBlocks() []*block {
	return slices.DeleteFunc(slices.Clone(p.View().blocks), func(b *block) bool { return b.kind == messageBlock })
}

func TestPagedRecordsMatchModel(t *testing.T) {
	for seed := range uint64(6) {
		r := rand.New(rand.NewPCG(seed, 1))
		p := openPaged(t, simfs.New(seed, simfs.Strict), true, map[string]string{})
		saved := maps.Clone(p.model)
		for step := range 300 {
			p.change(r, 1+3*(1-step/100%2))
			switch r.IntN(40) {
			case 0:
				p.must(p.Checkpoint())
				saved = maps.Clone(p.model)
			case 1: // The engine reads its pages even before paging is allowed again.
				p = openPaged(t, p.fs.CrashClone(simfs.Outcome(r.IntN(4)), seed), false, maps.Clone(saved))
				p.expectAll()
				p.allow = true
			case 2:
				var b bytes.Buffer
				_, err := p.WriteSnapshot(&b)
				p.must(errors.Join(err, p.InstallSnapshot(&b, nil)))
				saved = maps.Clone(p.model)
			case 3:
				f, before := p.Freeze(), maps.Clone(p.model)
				p.change(r, 1)
				p.settle()
				saved = maps.Clone(p.model)
				p.expect(f, before, "", "", len(before)+1)
				f.Release()
			case 4: // Changes stay pending while the disk is full.
				writes := 0
				p.fs.SetHook(func(op simfs.Op) error {
					if op.Kind == "write" {
						writes++
						if writes > step%2 {
							return syscall.ENOSPC
						}
					}
					return nil
				})
				p.change(r, 4)
				p.change(r, 4)
				p.fs.SetHook(nil)
			case 5, 6, 7, 8, 9, 10, 11, 12:
				_, err := p.Compact()
				p.must(err)
			}
			p.sample(r, p)
		}
		p.expectAll()
		p.must(p.Verify())

		tx := p.Begin()
		for key := range p.model {
			tx.DeleteAux(key)
		}
		p.must(tx.Commit(tx.Applied()))
		p.settle()
		if len(p.pagedBlocks()) > 0 || p.View().AuxMemory() != 0 || p.View().pending != 0 {
			t.Fatalf("seed %d: an empty engine has %d blocks and %d bytes of records", seed, len(p.pagedBlocks()), p.View().AuxMemory())
		}
	}
}

// fill sets the retained records [from, to).
func (p *pagedEngine) fill(from, to int) {
	for i := from; i < to; i++ {
		tx, key := p.Begin(), fmt.Sprintf("%s%06d", storage.AuxBulk, i)
		p.model[key] = strings.Repeat(key, 30)
		tx.SetAux(key, []byte(p.model[key]))
		p.must(tx.Commit(storage.Applied{Index: uint64(i + 1)}))
	}
}

func TestRetainedRecordsLeaveMemoryOnceAllowed(t *testing.T) {
	p := openPaged(t, simfs.New(1, simfs.Strict), false, map[string]string{})
	p.fill(0, 2000)
	p.settle()
	if len(p.pagedBlocks()) > 0 {
		t.Fatal("the engine wrote blocks that an older release cannot read")
	}
	unpaged := p.View().AuxMemory()
	p.allow = true
	p.settle()
	p.fill(2000, 4000)
	if p.View().AuxMemory() > unpaged/10 {
		t.Errorf("twice the records take %d bytes of memory, against %d without paging", p.View().AuxMemory(), unpaged)
	}

	tx := p.Begin() // Purges leave holes in every block.
	for key := range p.model {
		if !strings.HasSuffix(key, "0") {
			tx.DeleteAux(key)
			delete(p.model, key)
		}
	}
	p.must(tx.Commit(tx.Applied()))
	p.settle()
	size := int64(0)
	for _, b := range p.pagedBlocks() {
		size += b.size
	}
	p.expectAll()
	if size > 600<<10 {
		t.Errorf("200 KiB of records take %d KiB", size>>10)
	}
}

func TestDamagedRetainedRecordIsNotMissing(t *testing.T) {
	for _, kind := range []blockKind{pageBlock, valueBlock} {
		p := openPaged(t, simfs.New(1, simfs.Strict), true, map[string]string{})
		p.fill(0, 100)
		p.settle()
		key := storage.AuxBulk + "000050"
		_, at, _ := p.View().pageFor(key)
		if ref, _ := p.View().refOf(key); kind == valueBlock {
			at = decodeLoc(ref[1:])
		}
		p.must(p.fs.FlipBit(p.dir.blockPath(at.Block), int64(at.Offset+at.Len/2), 0))
		corrupt := func(what string, err error) {
			if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
				t.Errorf("kind %d: %s: %v", kind, what, err)
			}
		}

		scrubbed := openPaged(t, p.fs.KillClone(1), true, p.model)
		_, _, err := scrubbed.Scrub(1 << 30)
		corrupt("scrub", err)
		corrupt("after the scrub", scrubbed.Err())
		_, err = openPaged(t, p.fs.KillClone(1), true, p.model).WriteSnapshot(new(bytes.Buffer))
		corrupt("snapshot", err)
		_, err = Salvage(p.fs.KillClone(1), "store", "e", "saved", History{})
		p.must(err)
		if _, ok := p.Aux(key); ok {
			t.Error("the damaged record was returned")
		}
		corrupt("after a read", p.Err())
	}
}

func TestPageSeekMatchesScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	word := func() (s string) { // Lengths of 128 and more take two bytes.
		for range 1 + r.IntN(5) {
			s += []string{"\x00", "a", "b", strings.Repeat("a", 130)}[r.IntN(4)]
		}
		return s
	}
	for range 500 {
		keys := make([]string, r.IntN(60))
		for i := range keys {
			keys[i] = word()
		}
		slices.Sort(keys)
		keys = slices.Compact(keys)
		var w pageWriter
		for _, key := range keys {
			w.add([]byte(key), []byte(key))
		}
		var p pageReader
		p.B = w.buf
		for target := word(); target > string(p.key); target = word() {
			i, _ := slices.BinarySearch(keys, target)
			_, matched, ok := p.seek(target)
			if ok != (i < len(keys)) || ok && (string(p.key) != keys[i] || string(p.ref) != keys[i]) ||
				i > 0 && matched != sharedBytes([]byte(keys[i-1]), target) {
				t.Fatalf("seek(%q) in %q: %q, %d, %t", target, keys, p.key, matched, ok)
			}
			if !ok {
				break
			}
		}
	}
}

func TestTrickleOfChangesPostponesLap(t *testing.T) {
	p := openPaged(t, simfs.New(1, simfs.Strict), true, map[string]string{})
	p.fill(0, 100)
	p.settle()
	p.pager.lastLapBytes = 1 << 20
	for i := range lapSkipsMax + 1 {
		tx := p.Begin()
		tx.DeleteAux(fmt.Sprintf("%s%06d", storage.AuxBulk, i))
		p.must(tx.Commit(tx.Applied()))
		p.planLap()
		if (p.upkeep.laps > 0) != (i == lapSkipsMax) {
			t.Fatalf("call %d planned %d laps", i, p.upkeep.laps)
		}
	}
}
