package storage

import (
	"container/list"
	"math"
	"sync"
)

// NameReader tells a sweep what to report while it waits for f. Call it for a view that may be held for long.
func NameReader(f Frozen, name string) {
	if n, ok := f.(interface{ SetName(string) }); ok {
		n.SetName(name)
	}
}

// SnapshotReaderName is the name of the view that Engine.WriteSnapshot reads.
const SnapshotReaderName = "a snapshot transfer"

// Readers lists the frozen views of one set of files, oldest first. Any goroutine may use it.
type Readers struct {
	mu     sync.Mutex
	issued uint64
	open   list.List // of *OpenReader
}

// OpenReader is an entry of Readers. A Frozen embeds it to support NameReader.
type OpenReader struct {
	all    *Readers
	place  *list.Element
	number uint64
	names  PinnedError // guarded by all.mu
}

// Add registers a reader of the named engine. It must be called before the view is taken.
func (r *Readers) Add(engine string) *OpenReader {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.issued++
	o := &OpenReader{all: r, number: r.issued, names: PinnedError{Engine: engine}}
	o.place = r.open.PushBack(o)
	return o
}

// SetName implements NameReader.
func (o *OpenReader) SetName(name string) {
	o.all.mu.Lock()
	defer o.all.mu.Unlock()
	o.names.Reader = name
}

// End removes the reader. It must be called after the view is released.
func (o *OpenReader) End() {
	o.all.mu.Lock()
	defer o.all.mu.Unlock()
	o.all.open.Remove(o.place)
}

// Barrier returns a function that is like Oldest, but ignores the readers that begin after this call.
func (r *Readers) Barrier() (oldest func() error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.issued
	return func() error { return r.oldestThrough(last) }
}

// Oldest returns a *PinnedError for the oldest reader, or nil if there is none.
func (r *Readers) Oldest() error { return r.oldestThrough(math.MaxUint64) }

func (r *Readers) oldestThrough(last uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if first := r.open.Front(); first != nil {
		if o := first.Value.(*OpenReader); o.number <= last {
			return new(o.names)
		}
	}
	return nil
}
