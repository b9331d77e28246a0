package natskv

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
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
	MaxBytes int // of one reply; 0: the server's default

	// ScanIfSilent is for a server that may be nats-server, which ignores a request that it does not know.
	ScanIfSilent bool
}

// Page returns keys in byte order, and whether more may follow. Keys that fit one reply are from one revision. If the
// server lacks the range request or denies it to the user, Page scans all matching keys with a consumer.
func (b *Bucket) Page(ctx context.Context, o PageOptions) (keys []api.RangeKey, more bool, err error) {
	if !kv.ValidPattern(o.Filter) {
		return nil, false, jetstream.ErrInvalidKey
	}
	for req := (api.RangeRequest{After: o.After, Values: o.Values, MaxBytes: o.MaxBytes}); ; {
		if req.Limit = api.RangeLimitMax; o.Limit > 0 {
			req.Limit = min(req.Limit, o.Limit-len(keys))
		}
		var page api.RangeResponse
		switch err := b.request(ctx, api.RangeSubject, o.Filter, req, &page); {
		case Unsupported(err), Denied(err), o.ScanIfSilent && errors.Is(err, context.DeadlineExceeded):
			return b.scanPage(ctx, o)
		case err != nil:
			return nil, false, err
		}
		keys, req.After = append(keys, page.Keys...), page.Next
		if page.Next == "" || o.Limit > 0 && len(keys) >= o.Limit {
			return keys, page.Next != "", nil
		}
	}
}

// scanPage is Page at a cost proportional to all matching keys. It holds at most two pages in memory.
func (b *Bucket) scanPage(ctx context.Context, o PageOptions) (keys []api.RangeKey, more bool, err error) {
	trim := func() {
		slices.SortFunc(keys, func(a, b api.RangeKey) int { return strings.Compare(a.Key, b.Key) })
		if o.Limit > 0 && len(keys) > o.Limit {
			keys, more = keys[:o.Limit], true
		}
	}
	err = b.Scan(ctx, WatchOptions{Filter: o.Filter, NoValues: !o.Values}, func(e *Entry) {
		if e.Exists() && e.Key > o.After {
			keys = append(keys, api.RangeKey{Key: e.Key, Revision: e.Revision, Created: e.Created.UTC(), Value: e.Value})
			if o.Limit > 0 && len(keys)/2 > o.Limit {
				trim()
			}
		}
	})
	trim()
	return keys, more, err
}

// DeleteKeys deletes or counts the keys that match a filter, and returns their number and the revision that bounded
// them. After an error, the number is that of the keys that are known to be deleted.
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

// Unsupported reports whether a request about many keys failed because the server, or the cluster's format, lacks it.
func Unsupported(err error) bool {
	var refused *jetstream.APIError
	return errors.Is(err, nats.ErrNoResponders) || errors.As(err, &refused) && uint16(refused.ErrorCode) == api.ErrRequiredAPILevel.ErrCode
}

// Denied reports whether a request about many keys failed because the user lacks a permission.
func Denied(err error) bool {
	var refused *jetstream.APIError
	return errors.Is(err, nats.ErrPermissionViolation) || errors.As(err, &refused) && refused.Code == api.ErrKeysDenied.Code
}

// request sends a request about the keys that match a filter. The server reports a denied subject out of band, so a
// flush precedes the wait for a reply that would never come.
func (b *Bucket) request(ctx context.Context, kind, filter string, req, reply any) error {
	body, err := json.Marshal(req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, b.js.Options().DefaultTimeout)
	defer cancel()
	nc, name := b.Conn(), kind+b.Info.Config.Name+"."+b.readPrefix+filter
	sub, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }() // It fails only on a closed connection.
	if err := nc.PublishRequest(cmp.Or(apiPrefix(b.js.Options()), jetstream.DefaultAPIPrefix)+name, sub.Subject, body); err != nil {
		return err
	}
	if err := nc.FlushWithContext(ctx); err != nil {
		return err
	}
	if err := nc.LastError(); errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), name+`"`) {
		return err
	}
	m, err := sub.NextMsgWithContext(ctx)
	if err != nil {
		return err
	}
	var refused struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &refused); err != nil {
		return fmt.Errorf("cannot decode the server's reply: %w", err)
	}
	if refused.Error != nil {
		return refused.Error
	}
	return json.Unmarshal(m.Data, reply)
}
