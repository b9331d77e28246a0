// Package lsm is the storage engine for streams with more keys than memory: Pebble, one database
// for all engines of a server, so that thousands of small ones cost little.
//
// The database keeps no log of its own: the Raft log is the redo log, as for every engine. What
// was committed reaches the disk when Pebble flushes a memtable, always as a prefix of the commits;
// each commit writes the engine's position with its effects, so a read that ignores memtables
// tells how far the disk is.
//
// Reading a database can fail where the other engines look things up in memory. Load and Commit
// return such errors; the answers that have no place for one are worthless then, and Err says so.
package lsm

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/search"
)

var errClosed = errors.New("storage: engine is closed")

// Engine keeps one stream in the keys that begin with its number.
type Engine struct {
	db      *database
	name    string
	onClose func()

	snapshot    *pebble.Snapshot // what all reads see, if not the newest state: see frozen
	origin      *Engine          // of a frozen: the engine that also gets its read errors
	headersOnly bool             // see storage.HeaderReader; set only in a frozen

	current atomic.Pointer[generation]
	dirty   atomic.Int64
	err     atomic.Pointer[error] // the first that made an answer impossible
	closed  atomic.Bool

	unflushed unflushed

	durable struct {
		sync.Mutex
		flushes uint64 // of the database, when applied was read
		applied storage.Applied
	}

	change sync.Mutex // held from Begin to Commit or Discard, and while a snapshot becomes the state
	work   sync.Mutex // held by background work, which may take change but not the reverse

	checkpointed uint64 // Durable at the last Checkpoint or AdoptFlushes; guarded by work
	scrubbed     uint64 // the table that Scrub has read last; guarded by work
}

var _ storage.Engine = (*Engine)(nil)

// generation is the published state of an engine: the number its keys begin with, which a snapshot
// changes, and the summary. Those of one number share users.
type generation struct {
	keyed
	st    *state
	users *users
}

// users counts the operations that read under a number, so that its keys can go when the last one
// has ended.
type users struct {
	n    atomic.Int64 // and one while it is the engine's number
	done func()
}

func (u *users) retain() bool {
	for {
		n := u.n.Load()
		if n == 0 {
			return false
		}
		if u.n.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

func (u *users) release() {
	if u.n.Add(-1) == 0 {
		u.done()
	}
}

func newUsers(done func()) *users {
	u := &users{done: done}
	u.n.Store(1)
	return u
}

// begin starts a read of the current state. The caller ends it.
func (e *Engine) read() (*generation, *view) {
	for {
		g := e.current.Load()
		if g.users.retain() {
			v := &view{keyed: g.keyed, db: e.db, r: e.db.DB, headersOnly: e.headersOnly}
			if e.snapshot != nil {
				v.r = e.snapshot
			}
			return g, v
		}
	}
}

// end ends a read, and keeps the error it met.
func (e *Engine) end(g *generation, v *view) error {
	err := v.close()
	g.users.release()
	if err != nil {
		e.fail(g, err)
	}
	return err
}

// fail records a read error. That of a frozen view also takes its engine out of service, unless a snapshot has replaced
// the state since.
func (e *Engine) fail(g *generation, err error) {
	e.err.CompareAndSwap(nil, &err)
	if o := e.origin; o != nil && o.current.Load().keyed == g.keyed {
		o.err.CompareAndSwap(nil, &err)
	}
}

// Err implements storage.Reader.
func (e *Engine) Err() error {
	if err := e.err.Load(); err != nil {
		return *err
	}
	return nil
}

// State implements storage.Reader.
func (e *Engine) State() storage.State { return e.current.Load().st.State }

// Applied implements storage.Reader.
func (e *Engine) Applied() storage.Applied { return e.current.Load().st.applied }

// Load implements storage.Reader.
func (e *Engine) Load(seq uint64) (storage.Message, error) {
	if e.closed.Load() {
		return storage.Message{}, errClosed
	}
	g, v := e.read()
	m := v.message(seq)
	if err := e.end(g, v); err != nil {
		return storage.Message{}, err
	}
	if m == nil {
		return storage.Message{}, storage.ErrNotFound
	}
	return *m, nil
}

// Subject implements storage.Reader.
func (e *Engine) Subject(subject string) (storage.SubjectState, bool) {
	g, v := e.read()
	s, ok := v.subject(subject)
	return s.SubjectState, e.end(g, v) == nil && ok
}

// Subjects implements storage.Reader.
func (e *Engine) Subjects(filters []string, after string, fn func(string, storage.SubjectState) bool) {
	g, v := e.read()
	defer e.end(g, v)
	v.subjects(filters, after, fn)
}

func (v *view) subjects(filters []string, after string, fn func(string, storage.SubjectState) bool) {
	for w := search.Walk(filters, after, v.SubjectCursor); w.Next(); {
		if v.err != nil || !fn(w.Key(), w.State()) {
			return
		}
	}
}

// SubjectSeqs implements storage.Reader.
func (e *Engine) SubjectSeqs(subject string, from uint64, fn func(uint64) bool) {
	g, v := e.read()
	defer e.end(g, v)
	v.SubjectSeqs(subject, from, fn)
}

// LastSeq implements storage.Reader.
func (e *Engine) LastSeq(filter string, upTo uint64) (uint64, bool) {
	g, v := e.read()
	seq, ok := search.LastSeq(v, filter, upTo)
	return seq, e.end(g, v) == nil && ok
}

// NextSeq implements storage.Reader.
func (e *Engine) NextSeq(filters []string, from uint64) (uint64, string, bool) {
	if from > e.current.Load().st.LastSeq {
		return 0, "", false
	}
	g, v := e.read()
	seq, subject, ok := search.NextSeq(v, filters, from)
	return seq, subject, e.end(g, v) == nil && ok
}

// Count implements storage.Reader.
func (e *Engine) Count(filters []string, from uint64, lastOnly bool) uint64 {
	g, v := e.read()
	n := search.Count(v, filters, from, lastOnly)
	_ = e.end(g, v) // Err has it.
	return n
}

// SeqAtTime implements storage.Reader.
func (e *Engine) SeqAtTime(t int64) uint64 {
	g, v := e.read()
	seq := v.firstAt(t)
	_ = e.end(g, v) // Err has it.
	return seq
}

// NextExpiry implements storage.Reader.
func (e *Engine) NextExpiry() (uint64, int64, bool) {
	g, v := e.read()
	seq, at, ok := v.nextExpiry(0, 0)
	return seq, at, e.end(g, v) == nil && ok
}

// nextExpiry finds the first to expire at or after a time, at which sequences from seq on count.
func (v *view) nextExpiry(from int64, fromSeq uint64) (seq uint64, at int64, ok bool) {
	if !v.seek(v.expiry(from, fromSeq), v.kind(kindExpiry)) {
		return 0, 0, false
	}
	key := v.point.Key()
	return lastSeqOf(key), int64(lastSeqOf(key[:len(key)-8])), true
}

// Aux implements storage.Reader.
func (e *Engine) Aux(key string) ([]byte, bool) {
	g, v := e.read()
	value := v.get(v.text(kindAux, key))
	return value, e.end(g, v) == nil && value != nil
}

// AuxRange implements storage.Reader.
func (e *Engine) AuxRange(prefix string, fn func(string, []byte) bool) { e.AuxFrom(prefix, "", fn) }

// AuxFrom implements storage.Reader.
func (e *Engine) AuxFrom(prefix, from string, fn func(string, []byte) bool) {
	g, v := e.read()
	defer e.end(g, v)
	v.auxRange(prefix, from, fn)
}

func (v *view) auxRange(prefix, from string, fn func(string, []byte) bool) {
	within := v.text(kindAux, prefix)
	if from > prefix && !strings.HasPrefix(from, prefix) {
		return
	}
	for ok := v.seek(v.text(kindAux, max(prefix, from)), within); ok; ok = v.next(within) {
		value, err := v.point.ValueAndErr()
		if v.fail(err); err != nil {
			return
		}
		if !fn(string(v.point.Key()[9:]), append([]byte{}, value...)) {
			return
		}
	}
}

// Durable implements storage.Engine. It reads the position again after a flush.
func (e *Engine) Durable() storage.Applied {
	if planted.MemTableDurable.On() {
		return e.Applied()
	}
	e.durable.Lock()
	defer e.durable.Unlock()
	flushes := e.db.flushes.Load()
	if e.durable.flushes == flushes || e.closed.Load() {
		return e.durable.applied
	}
	g, v := e.read()
	st, err := e.db.durableState(v.keyed)
	v.fail(err)
	if e.end(g, v) != nil {
		return e.durable.applied
	}
	e.durable.flushes = flushes
	if st != nil && st.applied.Index >= e.durable.applied.Index {
		e.durable.applied = st.applied
	}
	return e.durable.applied
}

// Dirty implements storage.Engine: bytes committed since the last Checkpoint.
func (e *Engine) Dirty() int64 { return e.dirty.Load() }

// Checkpoint implements storage.Engine: it flushes the database, unless all that was committed is
// on disk already, as after the checkpoint of another engine.
func (e *Engine) Checkpoint() error {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return errClosed
	}
	e.change.Lock()
	applied, dirty := e.Applied(), e.dirty.Load()
	e.change.Unlock()
	if err := e.checkpoint(applied); err != nil {
		return err
	}
	e.dirty.Add(-dirty)
	e.unflushed.after(applied.Index)
	e.checkpointed = e.Durable().Index
	return e.db.collect()
}

func (e *Engine) checkpoint(applied storage.Applied) error {
	if d := e.Durable(); d.Index >= applied.Index {
		e.db.floor.raise(e.current.Load().keyed, d.Index) // Saved with the next one that flushes.
		return nil
	}
	if err := e.db.flush(); err != nil {
		return err
	}
	d := e.Durable()
	if d.Index < applied.Index {
		return errors.Join(e.Err(), fmt.Errorf("storage: %s: after a flush, the durable log index %d is still below the applied index %d", e.name, d.Index, applied.Index))
	}
	e.db.floor.raise(e.current.Load().keyed, d.Index)
	return e.db.saveFloor()
}

// Reclaimable implements storage.Engine. It counts the replaced states of all engines of the store, because the checkpoint
// of any engine removes them. The database frees other space by itself.
func (e *Engine) Reclaimable() int64 { return e.db.garbageBytes() }

// Compact implements storage.Engine. The database does that by itself.
func (e *Engine) Compact() (more bool, err error) { return false, nil }

// walkFrom is where a walk begins. The zero value is the start of the state.
type walkFrom struct {
	seq uint64 // the first message
	key string // if not empty, the first auxiliary record; no message is visited then
}

// walk calls message for all messages and then aux for all auxiliary records, until one fails.
func (v *view) walk(from walkFrom, message func(*storage.Message) error, aux func(string, []byte) error) (err error) {
	c := &seqCursor{v: v, it: v.over(kindMessage)}
	for more := from.key == "" && c.Seek(from.seq); more; more = c.Next() {
		m, ok := decodeMessage(c.Seq(), c.value())
		if !ok {
			v.damaged(c.it.Key(), "a message")
			return v.err
		}
		if err := message(&m); err != nil {
			return err
		}
	}
	if v.err != nil {
		return v.err
	}
	v.auxRange("", from.key, func(key string, value []byte) bool {
		err = aux(key, value)
		return err == nil
	})
	return errors.Join(err, v.err)
}

// Close implements storage.Engine.
func (e *Engine) Close() error {
	e.work.Lock()
	defer e.work.Unlock()
	if !e.closed.Swap(true) {
		e.onClose()
	}
	return nil
}
