package httpapi

import (
	"cmp"
	"net/http"
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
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

// list responds with a page of keys in key order.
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
	keys, more, err := c.bucket.Page(c.ctx, natskv.PageOptions{Filter: filter, After: after, Limit: limit, MaxBytes: api.RangeBytesMax})
	if err != nil {
		return err
	}
	p := page{Keys: make([]keyRecord, len(keys))}
	for i, k := range keys {
		p.Keys[i] = keyRecord{k.Key, k.Revision}
	}
	if more {
		p.Next = keys[len(keys)-1].Key
	}
	writeJSON(c.w, http.StatusOK, p)
	return nil
}
