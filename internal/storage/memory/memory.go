// Package memory is the storage engine that keeps everything in RAM: an index (package index) and
// the messages' bytes in chunks of a log, so that the garbage collector has few objects to look at.
//
// Nothing survives Close or the process: an engine always opens empty, with Applied zero. So that
// the Raft log can be truncated all the same, Durable is what was applied when Checkpoint was last
// called; the owner must know that after a restart the log may begin later than an empty engine
// can be brought up from, and then get a snapshot from another replica or, being the only one,
// start over at the log's position by committing an empty change there.
//
// Readers take or borrow the current view (see index.Current), and wait only while a view that
// nobody has is changed in place. A change is made to the index or a clone of it, and to free
// room in the newest chunk, which no published index points to.
//
// Commits and Compact free the chunks that are mostly garbage by moving their live messages; see reclaim.go.
package memory

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// Store opens memory engines.
type Store struct {
	// Pressure measures the process. It may be nil, and must be set before the first engine is opened.
	Pressure func() Pressure

	mu struct {
		sync.Mutex
		engines map[string]*Engine // those open
	}
}

var _ storage.Store = (*Store)(nil)

// NewStore returns an empty store.
func NewStore() *Store {
	s := &Store{}
	s.mu.engines = make(map[string]*Engine)
	return s
}

// Open implements storage.Store. The engine is empty.
func (s *Store) Open(name string, _ storage.Options) (storage.Engine, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.engines[name] != nil {
		return nil, fmt.Errorf("storage: memory engine %s is already open", name)
	}
	e := New()
	e.onClose, e.gauge.measure = func() { s.forget(name) }, s.Pressure
	s.mu.engines[name] = e
	return e, nil
}

func (s *Store) forget(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.engines, name)
}

// Drop implements storage.Store. What is not open does not exist.
func (s *Store) Drop(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.engines[name] != nil {
		return fmt.Errorf("storage: cannot delete memory engine %s, because it is in use", name)
	}
	return nil
}

// Names implements storage.Store: the engines that are open.
func (s *Store) Names() ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := make([]string, 0, len(s.mu.engines))
	for name := range s.mu.engines {
		names = append(names, name)
	}
	slices.Sort(names)
	return names, nil
}

// Close implements storage.Store.
func (s *Store) Close() error { return nil }

// Engine keeps one stream in memory.
type Engine struct {
	index.Current[*view]

	durable atomic.Pointer[storage.Applied]
	dirty   atomic.Int64
	gauge   gauge
	onClose func()

	// change is held from Begin to Commit or Discard, and by Compact and InstallSnapshot while
	// they publish. It guards what follows.
	change sync.Mutex
	live   map[uint32]int64 // bytes in use, for each chunk of the view
	head   head
}

// head is the allocation state of the log. A change works on a copy.
type head struct {
	open     *chunk // takes new records; nil if the next one starts a chunk
	fill     uint32 // bytes used in open, live or not
	number   uint32 // of the last chunk that was made
	capacity int64  // bytes of all chunks of the view
	filled   int64  // bytes of their records, live or not
	live     int64  // bytes of their live records, as of the last settle
	searched uint32 // the number of the chunk after which the search for a sparse one continues
}

var (
	_ storage.Engine   = (*Engine)(nil)
	_ storage.InPlacer = (*Engine)(nil)
)

// view is one state of the engine. It never changes once published.
type view struct {
	*index.Index
	chunks []*chunk // by ascending number
	err    error    // set in the view that Free leaves
}

// New returns an empty engine.
func New() *Engine {
	e := &Engine{live: make(map[uint32]int64), onClose: func() {}}
	e.Publish(&view{Index: index.New()})
	e.durable.Store(&storage.Applied{})
	return e
}

// Load implements storage.Reader.
func (v *view) Load(seq uint64) (storage.Message, error) {
	en, ok := v.Get(seq)
	if !ok {
		return storage.Message{}, cmp.Or(v.err, storage.ErrNotFound)
	}
	return v.message(&en), nil
}

// Err implements storage.Reader.
func (v *view) Err() error { return v.err }

func (v *view) message(en *index.Entry) storage.Message {
	m := storage.Message{Seq: en.Seq, Time: en.Time, Expires: en.Expires, Subject: en.Subject}
	r := decodeRecord(v.chunk(en.Loc.Block).bytes(en.Loc))
	m.Header, m.Data = r.header, r.data
	return m
}

// chunk returns the chunk with that number, which the view has.
func (v *view) chunk(number uint32) *chunk {
	return v.chunks[v.position(number)]
}

// position returns the index of the first chunk with at least that number.
func (v *view) position(number uint32) int {
	i, _ := slices.BinarySearchFunc(v.chunks, number, func(c *chunk, n uint32) int {
		return int(int64(c.number) - int64(n))
	})
	return i
}

// Checkpoint implements storage.Engine: it only moves Durable.
func (e *Engine) Checkpoint() error {
	e.dirty.Store(0)
	applied := e.Applied()
	e.durable.Store(&applied)
	return nil
}

// Durable implements storage.Engine; see the package comment.
func (e *Engine) Durable() storage.Applied { return *e.durable.Load() }

// Dirty implements storage.Engine: bytes appended since the last Checkpoint.
func (e *Engine) Dirty() int64 { return e.dirty.Load() }

// Close implements storage.Engine.
func (e *Engine) Close() error {
	e.onClose()
	return nil
}

var errFreed = errors.New("storage: the memory replica was discarded")

// Free gives up a closed engine's contents, even if caches still refer to the engine. Later reads fail.
func (e *Engine) Free() {
	e.change.Lock()
	defer e.change.Unlock()
	e.live, e.head = nil, head{}
	e.Abandon(&view{Index: index.New(), err: errFreed})
}

// WriteSnapshot implements storage.Engine.
func (e *Engine) WriteSnapshot(w io.Writer) (storage.Applied, error) {
	if err := e.Err(); err != nil {
		return storage.Applied{}, err
	}
	v := e.View()
	defer e.gauge.unpin(e.gauge.pin())
	storage.ReportPinned(w, func() int64 { return v.bytesNotIn(e.View()) })
	load := func(en *index.Entry) (storage.Message, error) { return v.message(en), nil }
	return v.Applied(), v.WriteSnapshot(w, load, v)
}

// bytesNotIn returns the size of the chunks that a newer view no longer has.
func (v *view) bytesNotIn(newer *view) (bytes int64) {
	for _, c := range v.chunks {
		if i := newer.position(c.number); i == len(newer.chunks) || newer.chunks[i] != c {
			bytes += int64(cap(c.buf))
		}
	}
	return bytes
}

// InstallSnapshot implements storage.Engine.
func (e *Engine) InstallSnapshot(r io.Reader, swap func(publish func())) error {
	return storage.Install(e, r, swap)
}

// StageSnapshot implements storage.Engine.
func (e *Engine) StageSnapshot(r io.Reader) (storage.Staged, error) {
	sr, err := storage.NewSnapshotReader(r)
	if err != nil {
		return nil, err
	}
	fresh := New()
	tx := fresh.begin()
	if err := sr.Batches(func(items []storage.SnapshotItem, _ bool) error { return storage.StoreItems(tx, items) }); err != nil {
		return nil, err
	}
	s := sr.State()
	tx.SetLast(s.LastSeq, s.LastTime)
	if err := tx.Commit(s.Applied); err != nil {
		return nil, err
	}
	return staged{e, fresh}, nil
}

// staged implements storage.Staged.
type staged struct{ e, fresh *Engine }

func (s staged) Applied() storage.Applied { return s.fresh.Applied() }

func (s staged) Discard() {}

func (s staged) Install(swap func(publish func())) error {
	e, fresh := s.e, s.fresh
	publish := func() {
		e.change.Lock()
		defer e.change.Unlock()
		e.live, e.head = fresh.live, fresh.head
		e.gauge.publish(&e.head)
		e.dirty.Store(0)
		e.durable.Store(new(fresh.Applied()))
		e.Publish(fresh.View())
		e.Whole()
	}
	if swap == nil {
		publish()
	} else {
		swap(publish)
	}
	return nil
}
