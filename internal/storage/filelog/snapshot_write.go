package filelog

import (
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// rescuedBytesMax bounds the erased records that one snapshot keeps in memory.
const rescuedBytesMax = 64 << 20

var errErased = errors.New("storage: too many messages were erased while the snapshot was being written")

// WriteSnapshot implements storage.Engine. It reads a frozen view, so blocks that are dropped meanwhile stay on disk until
// it returns.
func (e *Engine) WriteSnapshot(w io.Writer) (storage.Applied, error) {
	rescued := e.rescues.begin() // Before the view is taken, so that no erasure is missed.
	defer e.rescues.end(rescued)
	v := e.Freeze().(listed)
	defer v.Release()
	v.SetName(storage.SnapshotReaderName)
	if e.closed.Load() {
		return storage.Applied{}, errClosed
	}
	if err := e.Current.Err(); err != nil {
		return storage.Applied{}, err
	}
	storage.ReportPinned(w, v.droppedBytes)
	load := func(en *index.Entry) (storage.Message, error) {
		if e.closed.Load() {
			return storage.Message{}, errClosed
		}
		m, err := v.read(en)
		if err == nil {
			return m, nil
		}
		switch record, complete := e.rescues.find(rescued, en.Loc); {
		case record != nil:
			return v.block(en.Loc.Block).message(record, en)
		case !complete:
			return m, errErased
		}
		return m, e.noted(err)
	}
	return v.Applied(), v.WriteSnapshot(w, load, v.view)
}

// droppedBytes returns the size of the view's blocks that the engine no longer needs.
func (v *view) droppedBytes() (bytes int64) {
	for _, b := range v.blocks {
		if b.doomed.Load() {
			bytes += b.written.Load()
		}
	}
	return bytes
}

// LiveDiskBytes implements storage.DiskUser.
func (e *Engine) LiveDiskBytes() (bytes int64) {
	e.change.Lock()
	defer e.change.Unlock()
	v := e.Borrow()
	defer e.Return()
	for _, b := range v.blocks {
		bytes += b.live
	}
	return bytes
}

// rescues keeps copies of the records that are erased while snapshots are being written. An erasure must not wait for a
// slow receiver, and a stream with regular erasures must still be able to complete a snapshot.
type rescues struct {
	mu   sync.Mutex
	open []*rescue
}

// rescue holds the records for one snapshot. rescues.mu guards it.
type rescue struct {
	records    map[place][]byte
	bytes      int
	incomplete bool
}

func (rs *rescues) begin() *rescue {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := &rescue{records: make(map[place][]byte)}
	rs.open = append(rs.open, r)
	return r
}

func (rs *rescues) end(r *rescue) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.open = slices.DeleteFunc(rs.open, func(other *rescue) bool { return other == r })
}

func (rs *rescues) active() bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return len(rs.open) > 0
}

// save copies records that are about to be erased.
func (rs *rescues) save(b *block, places []place) {
	if !rs.active() {
		return
	}
	for _, p := range places {
		record := make([]byte, p.length)
		if b.read(record, int64(p.offset)) != nil {
			record = nil
		}
		rs.add(p, record)
	}
}

// add stores a record, or notes that it could not be read if it is nil.
func (rs *rescues) add(p place, record []byte) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for _, r := range rs.open {
		switch {
		case r.records[p] != nil: // The erasure is being repeated.
		case record == nil || r.bytes+len(record) > rescuedBytesMax:
			r.incomplete = true
		default:
			r.records[p] = record
			r.bytes += len(record)
		}
	}
}

// find returns the erased record at a location, or nil. complete reports whether r has all erased records.
func (rs *rescues) find(r *rescue, at index.Loc) (record []byte, complete bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return r.records[place{at.Block, at.Offset, at.Len}], !r.incomplete
}
