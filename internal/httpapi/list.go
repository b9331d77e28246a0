package httpapi

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	pageDefault = 1000
	pageMax     = 10000
)

type keyRecord struct {
	Key      string `json:"key"`
	Revision uint64 `json:"revision"`
}

type page struct {
	Keys []keyRecord `json:"keys"`
	Next string      `json:"next,omitempty"` // the after parameter of the next page
}

// filter returns the key or pattern that the request selects.
func (c *call) filter() (string, error) {
	filter := cmp.Or(c.key, c.query.Get("filter"), ">")
	if !kv.ValidPattern(filter) {
		return "", failf(http.StatusBadRequest, "invalid filter %q: use a key or a pattern such as app.>", filter)
	}
	return filter, nil
}

// list responds with a page of keys in key order. It scans all matching keys but holds only two pages in memory.
func (c *call) list() error {
	filter, err := c.filter()
	if err != nil {
		return err
	}
	limit, after := pageDefault, c.query.Get("after")
	if c.query.Has("limit") {
		if limit, err = strconv.Atoi(c.query.Get("limit")); err != nil || limit < 1 || limit > pageMax {
			return failf(http.StatusBadRequest, "invalid limit %q: use 1 to %d", c.query.Get("limit"), pageMax)
		}
	}
	p, more := page{Keys: []keyRecord{}}, false
	trim := func() {
		slices.SortFunc(p.Keys, func(a, b keyRecord) int { return strings.Compare(a.Key, b.Key) })
		if len(p.Keys) > limit {
			p.Keys, more = p.Keys[:limit], true
		}
	}
	err = c.bucket.Scan(c.ctx, natskv.WatchOptions{Filter: filter, NoValues: true}, func(e *natskv.Entry) {
		if e.Exists() && e.Key > after {
			if p.Keys = append(p.Keys, keyRecord{e.Key, e.Revision}); len(p.Keys) > 2*limit {
				trim()
			}
		}
	})
	if err != nil {
		return err
	}
	if trim(); more {
		p.Next = p.Keys[limit-1].Key
	}
	writeJSON(c.w, http.StatusOK, p)
	return nil
}
