package changelog

import (
	"container/heap"
	"slices"
	"sync"
)

// DefaultBytes is the default memory bound for all change logs of a server.
const DefaultBytes = 64 << 20

const (
	chunkBytesMin     = 512
	chunkBytesDoubled = 4 << 10 // up to this size, each chunk doubles its log
	chunkBytesMax     = 128 << 10
	chunkOverhead     = 128 // the chunk itself and its place in the list
	orphanBytes       = 80  // one map entry and one list entry, without the subject
)

// Budget bounds the memory of all change logs of a server. It evicts from the largest log. A busy bucket can therefore
// use the memory that others do not need, but cannot push another bucket below an equal share.
type Budget struct {
	limit int64

	mu      sync.Mutex
	used    int64
	logs    logHeap
	watched map[Name]bool
}

// NewBudget returns a budget of limit bytes.
func NewBudget(limit int64) *Budget { return &Budget{limit: limit, watched: make(map[Name]bool)} }

// Usage returns the bytes in use and the limit.
func (b *Budget) Usage() (used, limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used, b.limit
}

// NewLog returns an empty log for a bucket whose last revision is last.
func (b *Budget) NewLog(last uint64) *Log {
	l := &Log{budget: b, last: last}
	l.chunks.Store(new([]*chunk))
	b.mu.Lock()
	defer b.mu.Unlock()
	heap.Push(&b.logs, l)
	return l
}

// Name identifies a bucket.
type Name struct{ Account, Stream string }

// ShortUntilWatched limits the change log to the given size until Budget.Watched is called for its bucket.
func (l *Log) ShortUntilWatched(name Name, bytes int64) {
	l.budget.mu.Lock()
	defer l.budget.mu.Unlock()
	l.name, l.shortBytes = name, bytes
}

// archivedShare divides the limit of ShortUntilWatched if the retention window reaches further back than the log would.
const archivedShare = 16

// SetArchived reports the size of the bucket's retention window, which serves the watchers that the log cannot.
func (l *Log) SetArchived(bytes uint64) { l.archived = int64(bytes) }

// Watched lifts the limit of ShortUntilWatched for a bucket, including for change logs that are created later.
func (b *Budget) Watched(name Name) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.watched[name] = true
}

// Forget undoes Budget.Watched, because the log's bucket has left the server.
func (l *Log) Forget() {
	l.budget.mu.Lock()
	defer l.budget.mu.Unlock()
	delete(l.budget.watched, l.name)
}

// grow adds a chunk with room for one message of the given size and for more of the average size. A chunk is a fraction
// of its log's size, so an idle bucket uses little memory and evicting a chunk keeps most of the log. The chunk may
// already be evicted when grow returns.
func (b *Budget) grow(l *Log, size, average int) *chunk {
	b.mu.Lock()
	target := int(min(max(l.bytes/8, min(l.bytes, chunkBytesDoubled, b.limit/int64(8*max(1, len(b.logs)))), chunkBytesMin), chunkBytesMax))
	b.mu.Unlock()
	n := max(1, target/(average+entryBytes))
	return b.add(l, n, size+(n-1)*(average+average/16), nil)
}

// add appends a new chunk to l, with room for n entries and dataBytes bytes of data. If value is not nil, the chunk
// references it instead of copying it; see Log.AppendShared.
func (b *Budget) add(l *Log, n, dataBytes int, value []byte) *chunk {
	c := &chunk{from: l.last + 1, entries: make([]entry, 0, n), data: make([]byte, 0, dataBytes), value: value}

	b.mu.Lock()
	defer b.mu.Unlock()
	if l.index >= 0 {
		chunks := append(*l.chunks.Load(), c)
		l.chunks.Store(&chunks)
		b.charge(l, c, int64(chunkOverhead+n*entryBytes+dataBytes+len(value)))
	}
	return c
}

// addOrphan records that seq, in chunk c, is the newest entry of a key that has left the engine; see Log.orphans.
func (b *Budget) addOrphan(l *Log, c *chunk, subj string, seq uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if seq < l.Floor() {
		return // Evicted meanwhile.
	}
	if l.orphans == nil {
		l.orphans = make(map[string]uint64)
	}
	l.orphans[subj] = seq
	l.orphansChanged()
	c.orphans = append(c.orphans, subj)
	b.charge(l, c, int64(orphanBytes+len(subj)))
}

// charge accounts for memory of a chunk and evicts until the limit holds. b.mu is held.
func (b *Budget) charge(l *Log, c *chunk, bytes int64) {
	c.bytes += bytes
	b.account(l, bytes)
	short := l.shortBytes
	if l.archived >= 2*short {
		short /= archivedShare
	}
	for short > 0 && l.bytes > short && !b.watched[l.name] {
		b.evict(l)
	}
	for b.used > b.limit {
		b.evict(b.logs[0])
	}
}

func (b *Budget) account(l *Log, bytes int64) {
	l.bytes += bytes
	b.used += bytes
	heap.Fix(&b.logs, l.index)
}

// evict drops the oldest chunk of a log. b.mu is held.
func (b *Budget) evict(l *Log) {
	chunks := *l.chunks.Load()
	oldest, rest := chunks[0], slices.Clone(chunks[1:]) // A shared array would keep the chunk alive.
	l.chunks.Store(&rest)
	for _, subj := range oldest.orphans {
		if len(rest) == 0 || l.orphans[subj] < rest[0].from {
			l.deleteOrphan(subj)
		}
	}
	b.account(l, -oldest.bytes)
}

func (b *Budget) clear(l *Log) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clearLocked(l)
}

func (b *Budget) clearLocked(l *Log) {
	if l.index < 0 {
		return
	}
	l.chunks.Store(new([]*chunk))
	l.orphans = nil
	l.orphansChanged()
	b.account(l, -l.bytes)
}

func (b *Budget) remove(l *Log) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clearLocked(l)
	if l.index >= 0 {
		heap.Remove(&b.logs, l.index)
	}
}

// logHeap has the largest log first.
type logHeap []*Log

func (h logHeap) Len() int           { return len(h) }
func (h logHeap) Less(i, j int) bool { return h[i].bytes > h[j].bytes }

func (h logHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *logHeap) Push(x any) {
	l := x.(*Log)
	l.index = len(*h)
	*h = append(*h, l)
}

func (h *logHeap) Pop() any {
	last := len(*h) - 1
	l := (*h)[last]
	(*h)[last], l.index = nil, -1
	*h = (*h)[:last]
	return l
}
