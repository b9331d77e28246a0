package httpapi

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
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

// valueRecord is a key in a listing with values.
type valueRecord struct {
	keyRecord
	Created  time.Time `json:"created,omitzero"`
	Encoding string    `json:"encoding"`
	Value    string    `json:"value"` // empty; see writeWithValue
}

type page struct {
	Keys []keyRecord `json:"keys"`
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
	next := ""
	if more {
		next = keys[len(keys)-1].Key
	}
	if values {
		return c.writeListing(valuePage{keys, next})
	}
	p := page{Keys: make([]keyRecord, len(keys)), Next: next}
	for i, k := range keys {
		p.Keys[i] = keyRecord{k.Key, k.Revision}
	}
	return c.writeListing(p)
}

// valuePage is a page whose keys are valueRecords.
type valuePage struct {
	keys []api.RangeKey
	next string
}

// writeJSON keeps no encoded copy of the values in memory.
func (p valuePage) writeJSON(to io.Writer) {
	w := bufio.NewWriterSize(to, pieceBytes/2)
	_, _ = w.WriteString(`{"keys":[`)
	for i, k := range p.keys {
		if i > 0 {
			_ = w.WriteByte(',')
		}
		record := valueRecord{keyRecord: keyRecord{k.Key, k.Revision}, Created: k.Created.UTC(), Encoding: encodingOf(k.Value)}
		writeWithValue(w, record, record.Encoding, k.Value)
	}
	_ = w.WriteByte(']')
	if p.next != "" {
		next, _ := json.Marshal(p.next) // A string always encodes.
		_, _ = fmt.Fprintf(w, `,"next":%s`, next)
	}
	_, _ = w.WriteString("}\n")
	_ = w.Flush() // An error means that the client has disconnected.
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
