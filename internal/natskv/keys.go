package natskv

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// PageOptions select a page of keys.
type PageOptions struct {
	Filter   string // a key or a pattern of keys
	After    string
	Limit    int // 0: all keys
	Values   bool
	MaxBytes int // bounds one reply, and with Values the page; 0 means the server's default and no page bound

	// Paced makes a page one reply, of a size that leaves room on a slow link for the connection's other work.
	Paced bool
}

func (o PageOptions) boundsValues() bool { return o.Values && o.MaxBytes > 0 }

// Page returns one page of keys in byte order, and whether more may follow. A page that fits in one server reply is
// consistent as of one bucket revision. If the server does not support range requests or the user may not send them,
// Page scans all matching keys with a consumer instead.
func (b *Bucket) Page(ctx context.Context, o PageOptions) (keys []api.RangeKey, more bool, err error) {
	if !kv.ValidPattern(o.Filter) {
		return nil, false, jetstream.ErrInvalidKey
	}
	for req := (api.RangeRequest{After: o.After, Values: o.Values, MaxBytes: o.MaxBytes}); ; {
		req.Limit = api.RangeLimitMax
		if o.Limit > 0 {
			req.Limit = min(req.Limit, o.Limit-len(keys))
		}
		var page api.RangeResponse
		if o.Paced {
			err = b.requestPage(ctx, api.RangeSubject, o.Filter, func(bytes int) any {
				req.MaxBytes = min(bytes, cmp.Or(o.MaxBytes, bytes))
				return req
			}, &page)
		} else {
			err = b.request(ctx, api.RangeSubject, o.Filter, req, &page)
		}
		switch {
		case NoSuchRequest(err), Denied(err):
			return b.scanPage(ctx, o)
		case err != nil:
			return nil, false, err
		}
		keys, req.After = append(keys, page.Keys...), page.Next
		if page.Next == "" || o.Limit > 0 && len(keys) >= o.Limit || (o.Paced || o.boundsValues()) && len(keys) > 0 {
			return keys, page.Next != "", nil
		}
	}
}

// scanPage is the fallback for Page: it builds one page by scanning all matching keys. It holds at most two pages in
// memory.
func (b *Bucket) scanPage(ctx context.Context, o PageOptions) (keys []api.RangeKey, more bool, err error) {
	size, beyond := 0, "" // the bytes of the values in keys; the first key that does not fit the page
	trim := func() {
		slices.SortFunc(keys, func(a, b api.RangeKey) int { return strings.Compare(a.Key, b.Key) })
		size = 0
		for i, k := range keys {
			if i > 0 && (i == o.Limit || o.boundsValues() && size+len(k.Value) > o.MaxBytes) {
				keys, beyond, more = slices.Delete(keys, i, len(keys)), k.Key, true
				break
			}
			size += len(k.Value)
		}
	}
	err = b.Scan(ctx, WatchOptions{Filter: o.Filter, NoValues: !o.Values}, func(e *Entry) {
		if e.Exists() && e.Key > o.After && (!more || e.Key < beyond) {
			keys = append(keys, api.RangeKey{Key: e.Key, Revision: e.Revision, Created: e.Created.UTC(), Value: e.Value})
			size += len(e.Value)
			if o.Limit > 0 && len(keys)/2 > o.Limit || o.boundsValues() && size/2 > o.MaxBytes {
				trim()
			}
		}
	})
	trim()
	return keys, more, err
}

// DeleteKeys deletes the keys that match a filter, or only counts them in a dry run, and returns their number. Keys
// written after the returned revision are not included. After an error, the number covers only the keys that are known
// to be deleted.
func (b *Bucket) DeleteKeys(ctx context.Context, filter string, req api.DeleteKeysRequest) (keys, revision uint64, err error) {
	if !kv.ValidPattern(filter) {
		return 0, 0, jetstream.ErrInvalidKey
	}
	for {
		var step api.DeleteKeysResponse
		if err := b.request(ctx, api.DeleteKeysSubject, filter, req, &step); err != nil {
			return keys, req.Revision, err
		}
		keys, req.After, req.Revision = keys+step.Keys, step.Next, step.Revision
		if step.Next == "" {
			return keys, req.Revision, nil
		}
	}
}

// request sends a request about the keys that match a filter.
func (b *Bucket) request(ctx context.Context, kind, filter string, req, reply any) error {
	stream := b.Info.Config.Name
	return b.js.whileBusy(ctx, func() error {
		return b.js.Extension(ctx, kind+stream+"."+b.readPrefix+filter, stream, req, reply)
	})
}
