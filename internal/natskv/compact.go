package natskv

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Compact removes the history of deleted keys, and their markers if those are older than api.CompactAge. A key that is
// written meanwhile keeps its value. If the server cannot compact, or the user may not ask it to, Compact purges the
// keys one by one.
func (b *Bucket) Compact(ctx context.Context) error {
	for req := (api.CompactRequest{}); ; {
		var batch api.CompactResponse
		switch err := b.request(ctx, api.CompactSubject, ">", req, &batch); {
		case NoSuchRequest(err), Denied(err):
			return b.purgeMarkers(ctx, cmp.Or(b.Info.TimeStamp, time.Now()))
		case err != nil, batch.Remaining.From > batch.Remaining.To:
			return err
		}
		req.Markers = batch.Remaining
	}
}

// purgeMarkers compacts the bucket with requests that every server supports. now is the server's time.
func (b *Bucket) purgeMarkers(ctx context.Context, now time.Time) error {
	var markers []Entry
	err := b.Scan(ctx, WatchOptions{Filter: ">", NoValues: true}, func(e *Entry) {
		if !e.Exists() && !subject.HasWildcard(e.Key) { // As a purge filter, a wildcard would match other keys.
			markers = append(markers, Entry{Key: e.Key, Revision: e.Revision, Created: e.Created})
		}
	})
	for i := 0; err == nil && i < len(markers); i++ {
		err = b.purgeMarker(ctx, &markers[i], now)
	}
	return err
}

// purgeMarker compacts one key. The purge is bounded by the marker's revision, so it cannot remove a later write.
func (b *Bucket) purgeMarker(ctx context.Context, marker *Entry, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, b.js.Options().DefaultTimeout)
	defer cancel()
	needed, err := b.lockNeeds(ctx, marker.Key, now)
	if err != nil {
		return err
	}
	below := marker.Revision
	if !needed && now.Sub(marker.Created) >= api.CompactAge {
		below++
	} else if below == 1 || b.Retains() && b.Info.Config.MaxMsgsPerSubject == 1 {
		// There is no history to remove, and a purge could do harm: nats-server may take a bound of 1 for no bound, and
		// the key may be written just after the check below.
		return nil
	}
	// A key that has been written again keeps its history.
	if last, err := b.Last(ctx, marker.Key); err != nil || last.Exists() || last.Revision != marker.Revision {
		return err
	}
	return b.js.Request(ctx, "STREAM.PURGE."+b.Info.Config.Name, jetstream.StreamPurgeRequest{Subject: b.readPrefix + marker.Key, Sequence: below}, nil)
}

// lockNeeds reports whether key is the guard or the queue of a lock that may be in use.
func (b *Bucket) lockNeeds(ctx context.Context, key string, now time.Time) (needed bool, err error) {
	lock, ok := kv.LockOf(key)
	if !ok {
		return false, nil
	}
	var entries [3]*Entry
	for i, suffix := range []string{"", kv.LockGuardSuffix, kv.LockQueueSuffix} {
		if entries[i], err = b.Last(ctx, lock+suffix); err != nil {
			return false, err
		}
	}
	value, guard, queue := entries[0], entries[1], entries[2]
	grace, idle := kv.LockGrace(guard.Value, queue.Value), min(now.Sub(value.Created), now.Sub(guard.Created))
	return value.Exists() || grace > 0 && (value.Revision == 0 || idle < grace), nil
}
