package cleatkv

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// firstPage is the number of keys that Range requests first. Later pages grow, so the cost follows the keys consumed.
const firstPage = 128

// Entry is one revision of a key.
type Entry struct {
	Key      string
	Value    []byte
	Revision uint64
	Created  time.Time
	Deleted  bool // it is a delete marker; only from [Bucket.Changes]
	Erased   bool // a purge has erased this past value
}

// RangeOptions narrow [Bucket.Range]. The zero value selects all current keys with their values.
type RangeOptions struct {
	After, Before string // exclusive bounds, which need not exist
	KeysOnly      bool

	// One of these selects a past state, which needs a bucket with a retention window.
	Revision uint64
	Time     time.Time
}

// Range yields the keys that match a filter, such as ">" or "users.*.name", in byte order. An error is the last result.
//
// It reads one page at a time. A past state is consistent across pages, but current keys can change between them.
// Range is not part of a transaction, even if [Bucket.Update] calls it; see [Tx.GetMany].
func (b *Bucket) Range(ctx context.Context, filter string, o RangeOptions) iter.Seq2[Entry, error] {
	read := b.rangeCurrent
	if o.Revision != 0 || !o.Time.IsZero() {
		read = b.rangePast
	}
	return sequence("range "+filter, func(emit func(Entry) error) error {
		return read(ctx, filter, o, func(e Entry) error {
			if o.Before != "" && e.Key >= o.Before {
				return errStop
			} else if e.Deleted {
				return nil
			}
			return emit(e)
		})
	})
}

func (b *Bucket) rangeCurrent(ctx context.Context, filter string, o RangeOptions, emit func(Entry) error) error {
	page := natskv.PageOptions{Filter: filter, After: o.After, Limit: firstPage, Values: !o.KeysOnly, MaxBytes: api.RangeBytesDefault, Paced: true}
	return b.persist(ctx, func() error {
		for ; ; page.Limit = min(4*page.Limit, api.RangeLimitMax) {
			keys, more, err := b.core.Page(ctx, page)
			for i := 0; err == nil && i < len(keys); i++ {
				k := &keys[i]
				page.After, err = k.Key, emit(Entry{Key: k.Key, Value: k.Value, Revision: k.Revision, Created: k.Created})
			}
			if err != nil || !more {
				return err
			}
		}
	})
}

func (b *Bucket) rangePast(ctx context.Context, filter string, o RangeOptions, emit func(Entry) error) error {
	req := api.ReadAtRequest{After: o.After, NoValues: o.KeysOnly}
	switch {
	case o.Time.IsZero():
		req.Revision = &o.Revision
	case o.Revision == 0:
		req.Time = &o.Time
	default:
		return errors.New("set either Revision or Time")
	}
	return b.persist(ctx, func() error {
		for {
			entries, err := b.core.PageAt(ctx, filter, &req)
			for i := 0; err == nil && i < len(entries); i++ {
				err = emit(pastEntry(&entries[i]))
			}
			if err != nil || req.After == "" {
				return err
			}
		}
	})
}

// Changes yields the writes and deletes of the matching keys, in order, from a revision up to the present. It needs a
// bucket with a retention window, and fails with [ErrNotFound] if that no longer reaches back to from. A from of 0
// yields whatever the bucket still has. An error is the last result.
func (b *Bucket) Changes(ctx context.Context, filter string, from uint64) iter.Seq2[Entry, error] {
	return sequence("changes of "+filter, func(emit func(Entry) error) error {
		req := api.ReadAtRequest{Changes: &api.RevisionRange{From: from}}
		return b.persist(ctx, func() error {
			for {
				page, err := b.core.ChangesPage(ctx, filter, req)
				if err != nil {
					return err
				}
				if from != 0 && req.Changes.From < page.OldestRevision {
					return errTooOld.Errorf("revision %d is before the retention window, which starts at %d", req.Changes.From, page.OldestRevision)
				}
				for i := 0; err == nil && i < len(page.Entries); i++ {
					err = emit(pastEntry(&page.Entries[i]))
				}
				req.Changes = page.Remaining
				if err != nil || req.Changes.From > req.Changes.To {
					return err
				}
			}
		})
	})
}

var errTooOld = &natskv.Kind{Class: natskv.ClassNotFound, Text: "the revision is no longer retained"}

func pastEntry(e *api.PastEntry) Entry {
	return Entry{Key: e.Key, Value: e.Value, Revision: e.Revision, Created: e.Created, Deleted: e.Deleted, Erased: e.Erased}
}

// errStop ends a sequence without an error.
var errStop = errors.New("stop")

// sequence returns an iterator over what produce emits, followed by its error. produce must return the error of emit.
func sequence[T any](action string, produce func(emit func(T) error) error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		err := produce(func(v T) error {
			if !yield(v, nil) {
				return errStop
			}
			return nil
		})
		if err != nil && !errors.Is(err, errStop) {
			yield(*new(T), failed(action, err))
		}
	}
}
