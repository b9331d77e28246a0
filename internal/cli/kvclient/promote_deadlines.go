package kvclient

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A promotion gives each moved key a fixed deadline, also if that came from the bucket's TTL. A longer TTL reaches such
// a key only when it is written again.

// fixedDeadlines calls found with each value that has a deadline, but no TTL of its own.
func fixedDeadlines(ctx context.Context, b *natskv.Bucket, found func(*natskv.Entry)) error {
	if b.History.LastMirrored() == 0 || b.Info.Config.Mirror != nil {
		return nil
	}
	return b.Scan(ctx, natskv.WatchOptions{Filter: ">", NoValues: true, Deadlines: true, Resume: true}, func(e *natskv.Entry) {
		deadline, _ := strconv.ParseInt(e.Header.Get(header.ExactDeadline), 10, 64) // Most values have none.
		if e.Exists() && deadline > 0 && header.ParseTTL(e.Header.Get(header.TTL)) == 0 {
			found(e)
		}
	})
}

// FixedDeadlineWarnings describes the keys that a longer bucket TTL does not keep.
func (c Client) FixedDeadlineWarnings(ctx context.Context, bucket string) []string {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err != nil || b.History.LastMirrored() == 0 {
		return nil
	}
	c.Tolerate(".CONSUMER.") // An administrator need not be able to watch.
	count := 0
	all, err := c.ReadsAll(ctx, bucket, ">")
	if err == nil && all {
		err = fixedDeadlines(ctx, b, func(*natskv.Entry) { count++ })
	}
	keys := cli.Plural(count, "key") + " that the promotion moved will"
	if err != nil || !all {
		keys = "keys that the promotion moved may"
	} else if count == 0 {
		return nil
	}
	return []string{keys + " still expire by the old TTL; to apply the new one, run this after the edit: " +
		c.Target.Command("cleat", "kv", "touch", bucket, "--moved")}
}

// TouchMoved writes the keys with a fixed deadline again, so that only the bucket's TTL applies, and returns how many.
// It never overwrites a concurrent change, and can be repeated.
func (c Client) TouchMoved(ctx context.Context, bucket string) (int, error) {
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err != nil {
		return 0, err
	}
	var moved []natskv.Entry
	err = fixedDeadlines(ctx, b, func(e *natskv.Entry) {
		moved = append(moved, natskv.Entry{Key: e.Key, Revision: e.Revision, Created: e.Created})
	})
	if err != nil {
		return 0, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var touched atomic.Int64
	var writers sync.WaitGroup
	for first := range writersMax {
		writers.Go(func() {
			for i := first; i < len(moved) && ctx.Err() == nil; i += writersMax { // The oldest keys expire first.
				written, err := c.touchMoved(ctx, b, &moved[i])
				if err != nil {
					fail(fmt.Errorf("key %s: %w", moved[i].Key, err))
				} else if written {
					touched.Add(1)
				}
			}
		})
	}
	writers.Wait()
	return int(touched.Load()), context.Cause(ctx)
}

func (c Client) touchMoved(ctx context.Context, b *natskv.Bucket, moved *natskv.Entry) (written bool, _ error) {
	e, err := b.Last(ctx, moved.Key)
	if err != nil || !e.Same(moved) {
		return false, err
	}
	if locked, err := b.ClaimsLock(ctx, e); err != nil || locked {
		return false, err
	}
	if RulesOf(&b.Info.Config).isEphemeral(e.Key) {
		c.Warn("key " + e.Key + " keeps its deadline, because it is ephemeral and would end with this command")
		return false, nil
	}
	e.Header = natskv.TouchedHeader(e.Header)
	_, err = b.Write(ctx, e, &e.Revision)
	if natskv.WrongRevision(err) || natskv.LeaseEnded(err) {
		return false, nil
	}
	return err == nil, err
}
