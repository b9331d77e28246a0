package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"strconv"
	"time"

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

// listedKey is a key in a page. Only a listing with values has the other fields.
type listedKey struct {
	keyRecord
	Created  time.Time `json:"created,omitzero"`
	Encoding string    `json:"encoding,omitempty"`
	Value    *string   `json:"value,omitempty"`
}

type page struct {
	Keys []listedKey `json:"keys"`
	Next string      `json:"next,omitempty"` // the after parameter of the next page
}

// filter returns the key or pattern that the request selects.
func (c *call) filter() (string, error) {
	filter := cmp.Or(c.key, c.query.Get("filter"), ">")
	if kv.WildcardInToken(filter) {
		return "", failf(http.StatusBadRequest, "invalid filter %q: %s", filter, kv.WildcardAdvice)
	}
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
	values, err := c.flag("values")
	if err != nil {
		return err
	}
	keys, more, err := c.bucket.Page(c.ctx, natskv.PageOptions{Filter: filter, After: after, Limit: limit, Values: values, MaxBytes: api.RangeBytesMax})
	if err != nil {
		return err
	}
	p := page{Keys: make([]listedKey, len(keys))}
	for i, k := range keys {
		p.Keys[i].keyRecord = keyRecord{k.Key, k.Revision}
		if values {
			e := newEvent(&natskv.Entry{Revision: k.Revision, Created: k.Created, Value: k.Value})
			p.Keys[i].Created, p.Keys[i].Encoding, p.Keys[i].Value = e.Created, e.Encoding, &e.Value
		}
	}
	if more {
		p.Next = keys[len(keys)-1].Key
	}
	return c.writeListing(p)
}

type bucketRecord struct {
	Bucket string `json:"bucket"`
}

// listBuckets responds with the names of the account's buckets, sorted.
func (c *call) listBuckets() error {
	ctx, cancel := context.WithTimeout(c.ctx, c.h.Timeout)
	defer cancel()
	streams, err := natskv.APIOf(c.js).AllStreamNames(ctx)
	if err != nil {
		return err
	}
	buckets := []bucketRecord{}
	for _, stream := range streams {
		if name, ok := kv.BucketName(stream); ok && kv.ValidBucket(name) {
			buckets = append(buckets, bucketRecord{name})
		}
	}
	return c.writeListing(map[string][]bucketRecord{"buckets": buckets})
}
