package lsm

import (
	"math"
	"sync"

	"github.com/cleatkv/cleat/internal/storage"
)

const (
	sizesShare    = 32 // sizeCache takes this fraction of the cache's memory
	sizesPerPage  = 256
	sizePageBytes = 4*sizesPerPage + 32
)

// sizeCache has the sizes of the newest messages of all engines. To remove a message without an expiry time, a change
// needs only its size, so most overwrites need not read the message that they replace.
//
// It does not know which messages exist. An entry is right for one that does, because a message never changes, and every
// append sets its entry, including one that repeats the sequence of a discarded change.
type sizeCache struct {
	mu    sync.Mutex
	pages []*sizePage // direct-mapped, and allocated at their first use
}

type sizePage struct {
	id    sizePageID
	sizes [sizesPerPage]uint32 // 0: the message must be read
}

type sizePageID struct {
	engine keyed
	number uint64 // sequence / sizesPerPage
}

func newSizeCache(bytes int64) *sizeCache {
	return &sizeCache{pages: make([]*sizePage, max(1, bytes/sizePageBytes))}
}

// slot returns the place of a page. An engine's successive pages have successive places.
func (c *sizeCache) slot(id sizePageID) **sizePage {
	const scatter = 2654435761
	return &c.pages[(uint64(id.engine)*scatter+id.number)%uint64(len(c.pages))]
}

// add records a message that is being appended.
func (c *sizeCache) add(k keyed, m *storage.Message) {
	size := m.Size()
	if m.Expires > 0 || size > math.MaxUint32 {
		size = 0
	}
	id := sizePageID{k, m.Seq / sizesPerPage}
	c.mu.Lock()
	defer c.mu.Unlock()
	slot := c.slot(id)
	if *slot == nil {
		*slot = &sizePage{id: id}
	} else if (*slot).id != id {
		**slot = sizePage{id: id}
	}
	(*slot).sizes[m.Seq%sizesPerPage] = uint32(size)
}

// size returns the size of a message that exists, or 0 if it is unknown or has an expiry time.
func (c *sizeCache) size(k keyed, seq uint64) uint64 {
	id := sizePageID{k, seq / sizesPerPage}
	c.mu.Lock()
	defer c.mu.Unlock()
	if page := *c.slot(id); page != nil && page.id == id {
		return uint64(page.sizes[seq%sizesPerPage])
	}
	return 0
}
