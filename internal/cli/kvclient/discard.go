package kvclient

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// tighter reports whether a limit is lowered. A value of 0 or less is no limit.
func tighter[T ~int64](old, updated T) bool { return updated > 0 && (old <= 0 || updated < old) }

// Discards describes the data that a bucket would lose with the configuration next, one sentence for each cause. The
// warnings describe effects that lose nothing.
func (c Client) Discards(ctx context.Context, bucket string, next *api.StreamConfig) (losses, warnings []string, _ error) {
	var info api.StreamInfo
	if err := c.Request(ctx, "STREAM.INFO."+kv.StreamName(bucket), nil, &info); err != nil {
		return nil, nil, err
	}
	losses = append(c.discardedRevisions(ctx, bucket, &info, next), discardedWindow(&info, next)...)
	if size, limit := info.State.Bytes, uint64(next.MaxBytes); tighter(info.Config.MaxBytes, next.MaxBytes) && size > limit {
		text := fmt.Sprintf("the size limit of %s is below the stored %s, so ", cli.Bytes(limit), cli.Bytes(size))
		if next.Discard == api.DiscardOld || info.History == nil { // nats-server enforces a new limit under either policy.
			losses = append(losses, text+"it discards the oldest "+cli.Bytes(size-limit))
		} else {
			warnings = append(warnings, text+"the bucket refuses new keys")
		}
	}
	return losses, warnings, nil
}

func discardedWindow(info *api.StreamInfo, next *api.StreamConfig) (losses []string) {
	w := info.Window
	switch length := next.Retain(); {
	case w == nil || w.Bytes == 0:
		return nil
	case length == 0:
		return []string{fmt.Sprintf("turning off the retention window discards %s of past revisions", cli.Bytes(w.Bytes))}
	case length < w.Length && length < w.Reach:
		losses = append(losses, fmt.Sprintf("the shorter retention window discards the oldest %s of past revisions, up to %s",
			cli.Age(w.Reach-length), cli.Bytes(w.Bytes)))
	}
	if bound := next.RetainBytes(); bound < info.Config.RetainBytes() && bound < w.Bytes {
		losses = append(losses, fmt.Sprintf("the smaller retention window discards %s of past revisions", cli.Bytes(w.Bytes-bound)))
	}
	return losses
}

// keyAges summarizes the stored revisions of a key.
type keyAges struct {
	revisions          int
	age                time.Duration // of the newest
	deleted, permanent bool
}

// discardedRevisions counts what a lower TTL, history or compaction age removes. If the user may not read all keys, or
// reading takes longer than the timeout, it gives an upper bound.
func (c Client) discardedRevisions(ctx context.Context, bucket string, info *api.StreamInfo, next *api.StreamConfig) (losses []string) {
	old, compactAge := &info.Config, next.CompactAfter()
	ttl, history := tighter(old.MaxAge, next.MaxAge), tighter(old.MaxMsgsPerSubject, next.MaxMsgsPerSubject)
	compacts := tighter(old.CompactAfter(), compactAge) && info.TimeStamp.Sub(info.State.FirstTime) >= compactAge
	if info.State.Msgs == 0 || !ttl && !history && !compacts {
		return nil
	}
	keys, complete := c.scanAges(ctx, bucket, info.TimeStamp)
	if !complete {
		return []string{fmt.Sprintf("the lower limits may discard up to %s; the keys could not be counted", cli.Plural(int(info.State.Msgs), "revision"))}
	}
	var expired, expiring, trimmed, compacted, aging int
	for _, k := range keys {
		trimmed += max(0, k.revisions-int(next.MaxMsgsPerSubject))
		if k.deleted || k.permanent {
			aging += k.revisions - 1
		}
		switch {
		case k.deleted && k.age >= compactAge:
			compacted += k.revisions - 1
		case k.deleted, k.permanent:
		case k.age >= next.MaxAge:
			expired++
		default:
			expiring++
		}
	}
	add := func(applies bool, n int, noun, format string, limit any) {
		if applies && n > 0 {
			losses = append(losses, fmt.Sprintf(format, limit, cli.Plural(n, noun)))
		}
	}
	add(ttl, expired, "key", "the TTL of %v discards %s immediately", next.MaxAge)
	add(ttl, expiring, "key", "the TTL of %v discards %s within that time, unless written again", next.MaxAge)
	add(ttl, aging, "older revision", "the TTL of %v discards up to %s of deleted or permanent keys", next.MaxAge)
	add(history, trimmed, "older revision", "the history of %d discards %s", next.MaxMsgsPerSubject)
	add(compacts, compacted, "revision", "compaction after %v discards %s of deleted keys", compactAge)
	return losses
}

func (c Client) scanAges(ctx context.Context, bucket string, now time.Time) (keys map[string]keyAges, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	if all, err := c.ReadsAll(ctx, bucket, ">"); err != nil || !all {
		return nil, false
	}
	c.Tolerate(".CONSUMER.") // An administrator need not be able to watch.
	keys = map[string]keyAges{}
	err := c.ScanBucket(ctx, bucket, ">", WatchOptions{History: true, NoValues: true}, func(found jetstream.KeyValueEntry) error {
		e := found.(*Entry)
		keys[e.Key()] = keyAges{keys[e.Key()].revisions + 1, now.Sub(e.Created()), !e.entry.Exists(), header.ParseTTL(e.TTL) < 0}
		return nil
	})
	return keys, err == nil
}
