package filelog

import "github.com/cleatkv/cleat/internal/storage/index"

const (
	pageCacheSlots    = 64
	pageCacheAfter    = 32       // reads; a transaction of a few puts allocates no cache
	pageCacheBytesMax = 16 << 10 // of one page or value
)

// pageCache holds the pages and values that one transaction has read recently. Erasing a key's retained revisions
// searches the same few pages several times, and the next key is usually in them too. A location's contents never change
// during a transaction, so nothing is invalidated.
type pageCache struct {
	reads int
	slots *[pageCacheSlots]cachedPage
}

type cachedPage struct {
	at   index.Loc
	data []byte
}

// slot returns the place for a location, or nil if it is not to be cached. c may be nil.
func (c *pageCache) slot(at index.Loc) *cachedPage {
	if c == nil || at.Len > pageCacheBytesMax {
		return nil
	}
	c.reads++
	if c.reads <= pageCacheAfter {
		return nil
	}
	if c.slots == nil {
		c.slots = new([pageCacheSlots]cachedPage)
	}
	return &c.slots[(at.Block^at.Offset)*0x9e3779b1>>16%pageCacheSlots]
}

// readCached is readPaged through the view's cache, if it has one. The caller must not modify the result.
func (v *view) readCached(buf []byte, at index.Loc, key string) ([]byte, error) {
	slot := v.pages.slot(at)
	if slot == nil {
		return v.readPaged(buf, at, key)
	}
	if slot.at != at || slot.data == nil {
		data, err := v.readPaged(nil, at, key)
		if err != nil {
			return nil, err
		}
		*slot = cachedPage{at, data}
	}
	return slot.data, nil
}
