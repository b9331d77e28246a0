package mirror

import (
	"slices"
	"sync"
)

// backlog counts the messages that a copy lacks while its origin has no local replica. The origin reports only the
// messages that follow a page. The page's own messages count until they are stored, which a quota can prevent.
type backlog struct {
	mu      sync.Mutex
	read    []uint64 // ascending sequences of the messages that were read and may not be stored yet
	pending uint64   // messages that followed the last page
}

// add records a page that was read starting at sequence from. It replaces earlier reads of those sequences.
func (b *backlog) add(from uint64, pg *page) {
	b.mu.Lock()
	defer b.mu.Unlock()
	earlier, _ := slices.BinarySearch(b.read, from)
	b.read, b.pending = b.read[:earlier], pg.pending
	for i := range pg.msgs {
		b.read = append(b.read, pg.msgs[i].Seq)
	}
}

// drop forgets the messages up to a sequence, which the copy has stored or skipped.
func (b *backlog) drop(through uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	done, _ := slices.BinarySearch(b.read, through+1)
	b.read = slices.Delete(b.read, 0, done)
}

// lag returns the number of messages after the sequence that the copy has stored.
func (b *backlog) lag(stored uint64) uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	done, _ := slices.BinarySearch(b.read, stored+1)
	return uint64(len(b.read)-done) + b.pending
}
