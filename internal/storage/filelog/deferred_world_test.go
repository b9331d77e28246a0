package filelog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/sim/simfs"
)

const (
	windowKeys    = 60
	windowRecords = 200
)

// windowWorld keeps a retention window in a file engine, which defers its copies, and in a memory engine, which does not.
type windowWorld struct {
	*Engine
	t      *testing.T
	r      *rand.Rand
	fs     *simfs.FS
	tuning func(*tuning)
	model  storage.Engine

	queue    []uint64                  // the records of the window, oldest first
	states   map[uint64]storage.Frozen // of the model, by log index
	queues   map[uint64][]uint64       // likewise
	onEncode func()                    // runs when the engine makes a copy
	deferred int                       // the number of deferred copies
}

func newWindowWorld(t *testing.T, seed uint64, tune func(*tuning)) *windowWorld {
	w := &windowWorld{t: t, r: rand.New(rand.NewPCG(seed, 2)), fs: simfs.New(seed, simfs.Strict), tuning: tune,
		states: map[uint64]storage.Frozen{}, queues: map[uint64][]uint64{}}
	w.Engine, w.model = w.open(w.fs, storage.Options{}), w.newModel()
	w.states[0] = w.model.Freeze()
	return w
}

func (w *windowWorld) must(errs ...error) {
	w.t.Helper()
	if err := errors.Join(errs...); err != nil {
		w.t.Fatal(err)
	}
}

func (w *windowWorld) newModel() storage.Engine {
	model, err := memory.NewStore().Open("e", storage.Options{})
	w.must(err)
	return model
}

func (w *windowWorld) open(fs *simfs.FS, opts storage.Options) *Engine {
	w.t.Helper()
	store, err := OpenStore(fs, "store", WithPaging(func() bool { return true }), WithBlockBytes(8<<10, 32<<10), func(s *Store) {
		s.tuning.pageBytes, s.tuning.pendingBytesMin, s.tuning.pendingBytesMax = 256, 2<<10, 64<<10
		s.tuning.batchBytes = 2 << 10
		if w.tuning != nil {
			w.tuning(&s.tuning)
		}
		s.tails.Store(allPendingBytes / (128 << 10)) // Shortens the tail.
	})
	w.must(err)
	e, err := store.Open("e", opts)
	w.must(err)
	return e.(*Engine)
}

// crash continues from the last checkpoint.
func (w *windowWorld) crash(opts storage.Options) {
	w.fs = w.fs.CrashClone(simfs.Outcome(w.r.IntN(4)), w.r.Uint64())
	w.Engine, w.model = w.open(w.fs, opts), w.newModel()
	w.expect(w.Freeze())
	var b bytes.Buffer
	_, err := w.WriteSnapshot(&b)
	w.must(err, w.model.InstallSnapshot(&b, nil))
	w.queue = w.queues[w.Applied().Index]
}

func copyOf(b []byte, m storage.Message, note storage.CopyNote) []byte {
	return append(append(fmt.Appendf(b, "%v %d %d %d %s ", note, m.Seq, m.Time, m.Expires, m.Subject), m.Header...), m.Data...)
}

func (w *windowWorld) encode(b []byte, m storage.Message, note storage.CopyNote) []byte {
	if fn := w.onEncode; fn != nil {
		w.onEncode = nil
		fn()
		w.onEncode = fn
	}
	return copyOf(b, m, note)
}

func bulkKey(seq uint64) string { return string(appendBulkKey(nil, seq)) }

// windowTx is one change of both engines.
type windowTx struct {
	w         *windowWorld
	got, want storage.Tx
	queue     []uint64
}

func (w *windowWorld) begin(inPlace bool) *windowTx {
	begin := w.Begin
	if inPlace {
		begin = w.BeginInPlace
	}
	return &windowTx{w, begin(), w.model.Begin(), slices.Clone(w.queue)}
}

// put stores a message, and retains the one that it replaces.
func (x *windowTx) put(subject string, header, data []byte) {
	w, seq := x.w, x.want.State().LastSeq+1
	m := storage.Message{Seq: seq, Time: int64(seq), Subject: subject, Header: header, Data: data}
	prior, ok := x.want.Subject(subject)
	if !ok {
		w.must(x.got.Append(m), x.want.Append(m))
		return
	}
	note := storage.CopyNote{After: seq, Removed: -int64(seq), Flags: uint8(seq)}
	old, err := x.want.Load(prior.Last)
	w.must(err, x.want.Append(m))
	x.want.SetAux(bulkKey(old.Seq), copyOf(nil, old, note))
	switch got, size, err := x.got.(storage.Displacer).Displace(m, note, w.encode); {
	case err != nil:
		w.must(err)
	case size == 0:
		x.got.SetAux(bulkKey(got.Seq), copyOf(nil, got, note))
	case size != old.Size() || got.Omitted != len(old.Header)+len(old.Data) || got.Seq != old.Seq || got.Time != old.Time:
		w.t.Fatalf("displaced %+v of size %d, want %+v", got, size, old)
	default:
		w.deferred++
	}
	_, err = x.want.Remove(old.Seq)
	w.must(err)
	x.queue = append(x.queue, old.Seq)
}

func (x *windowTx) set(key string, value []byte) {
	x.got.SetAux(key, value)
	x.want.SetAux(key, value)
}

func (x *windowTx) delete(key string) {
	x.got.DeleteAux(key)
	x.want.DeleteAux(key)
}

func (x *windowTx) commit() {
	w, at := x.w, storage.Applied{Index: x.want.Applied().Index + 1}
	w.must(x.want.Commit(at), x.got.Commit(at))
	w.queue, w.queues[at.Index], w.states[at.Index] = x.queue, x.queue, w.model.Freeze()
}

// change commits random puts, rewrites and deletions of records, and trims the window. It discards some transactions.
func (w *windowWorld) change() {
	r := w.r
	discard := r.IntN(20) == 0
	x := w.begin(!discard)
	for range r.IntN(12) * (1 + 8*(r.IntN(16)/15)) {
		near := x.want.State().LastSeq - min(x.want.State().LastSeq, r.Uint64N(2*windowKeys))
		switch n := r.IntN(40); {
		case n < 2:
			x.set(bulkKey(near), bytes.Repeat([]byte{'s'}, r.IntN(100)))
			x.queue = append(x.queue, near)
		case n < 3:
			x.delete(bulkKey(near))
		case n < 5: // Keys around and between those of the journal.
			key := []string{"retain/k/", "retain/w", storage.AuxBulk, bulkKey(near), bulkKey(near)[:bulkKeyBytes-2]}[r.IntN(5)] + fmt.Sprint(r.IntN(3))
			x.set(key, []byte(key))
			if r.IntN(2) == 0 {
				x.delete(key)
			}
		case n < 6:
			_, err := x.got.Erase(near)
			_, other := x.want.Erase(near)
			w.must(err, other)
		default:
			header := [][]byte{nil, nil, {}, bytes.Repeat([]byte{'h'}, 1+r.IntN(200))}[r.IntN(4)]
			data := fmt.Appendf(nil, "%*x", r.IntN(100)+deferredRecordBytesMax*(r.IntN(50)/49), r.Uint64())
			x.put(fmt.Sprint("k.", r.IntN(windowKeys)), header, data)
		}
	}
	for ; len(x.queue) > windowRecords; x.queue = x.queue[1:] {
		x.delete(bulkKey(x.queue[0]))
	}
	w.sample(r, x.got, x.want)
	if discard {
		x.got.Discard()
		x.want.Discard()
		return
	}
	x.commit()
}

func (w *windowWorld) changes(n int) {
	for range n {
		w.change()
	}
}

// sample compares a lookup and a short scan.
func (w *windowWorld) sample(r *rand.Rand, got, want storage.Reader) {
	last := want.State().LastSeq
	key := bulkKey(last - min(last, r.Uint64N(2*windowRecords)))
	from := []string{key, key, key + "\x00", key[:r.IntN(len(key))], "retain/s"}[r.IntN(5)]
	prefix, limit := key[:r.IntN(len(key)+1)], 1+r.IntN(10)
	read := func(reader storage.Reader) []string {
		value, ok := reader.Aux(key)
		seen := []string{fmt.Sprint(string(value), ok)}
		reader.AuxFrom(prefix, from, func(key string, value []byte) bool {
			seen = append(seen, key+"="+string(value))
			return len(seen) <= limit
		})
		return append(seen, fmt.Sprint(reader.Err()))
	}
	if a, b := read(got), read(want); !slices.Equal(a, b) {
		w.t.Errorf("key %q, prefix %q, from %q:\n got %.40q\nwant %.40q", key, prefix, from, a, b)
	}
}

// expect compares a state of the file engine with that of the model at the same position, and releases it.
func (w *windowWorld) expect(f storage.Frozen) {
	w.t.Helper()
	defer f.Release()
	got, err := storage.DigestOf(f, func() error { return nil })
	w.must(err)
	want, err := storage.DigestOf(w.states[got.At.Index], func() error { return nil })
	w.must(err)
	if got.Sum != want.Sum {
		w.t.Fatalf("the digests differ at index %d", got.At.Index)
	}
}

// expectAccounted checks that the blocks' live bytes are those of the pages and of the values that they refer to.
func (w *windowWorld) expectAccounted() {
	w.t.Helper()
	v, live := w.View(), map[uint32]int64{}
	v.Index.AuxRange(auxPage, func(_ string, at []byte) bool {
		live[decodeLoc(at).Block] += int64(decodeLoc(at).Len)
		return true
	})
	w.must(v.scanPages("", func(_, ref []byte) bool {
		if ref[0] == refBlock {
			live[decodeLoc(ref[1:]).Block] += int64(decodeLoc(ref[1:]).Len)
		}
		return true
	}))
	for _, b := range v.blocks {
		if b.kind != messageBlock && b.live != live[b.number] {
			w.t.Fatalf("block %d counts %d live bytes, but has %d", b.number, b.live, live[b.number])
		}
	}
}

// coldJournal checkpoints and releases the engine's memory, and then overwrites every key, so that the journal refers to files.
func (w *windowWorld) coldJournal() {
	for round := range 2 {
		x := w.begin(true)
		for i := range windowKeys {
			x.put(fmt.Sprint("k.", i), nil, fmt.Appendf(nil, "value-%d-%s", x.want.State().LastSeq+1, strings.Repeat(".", 100)))
		}
		x.commit()
		if round == 0 {
			w.must(w.Checkpoint())
			w.rest()
		}
	}
	if n := len(w.View().journal.changes); n != windowKeys {
		w.t.Fatalf("the journal has %d changes", n)
	}
}

// filesWith counts the occurrences of a text in the engine's files.
func (w *windowWorld) filesWith(text string) (n int) {
	for _, path := range w.fs.Files() {
		b, err := w.dir.readFile(w.fs.PathBase(path))
		w.must(err)
		n += bytes.Count(b, []byte(text))
	}
	return n
}

func (w *windowWorld) usedBytes() int64 {
	usage, err := w.fs.GetDiskUsage("store")
	w.must(err)
	return int64(usage.UsedBytes)
}
