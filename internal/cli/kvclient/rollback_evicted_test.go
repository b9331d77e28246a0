package kvclient

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// discardOldAbove makes the bucket evict its oldest revisions beyond a count.
func (b *retainedBucket) discardOldAbove(revisions, history int64) {
	stream, err := b.JS.Stream(b.ctx, "KV_B")
	b.check(err)
	cfg := stream.CachedInfo().Config
	cfg.Discard, cfg.MaxMsgs, cfg.MaxMsgsPerSubject = jetstream.DiscardOld, revisions, history
	_, err = b.JS.UpdateStream(b.ctx, cfg)
	b.check(err)
}

func (b *retainedBucket) putLeased(key, value string) {
	lease, err := b.API().GrantLease(b.ctx, "B", time.Hour)
	b.check(err)
	_, err = b.JS.PublishMsg(b.ctx, &nats.Msg{Subject: "$KV.B." + key, Data: []byte(value), Header: nats.Header{api.HeaderLease: {lease.ID}}})
	b.check(err)
}

func TestRollbackNamesEvictedKeysThatItDoesNotWrite(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(*retainedBucket, string, string)
	}{
		"equal":             {before: func(b *retainedBucket, key, value string) { b.put(key, value) }},
		"equal and leased":  {before: (*retainedBucket).putLeased},
		"skipped as leased": {after: (*retainedBucket).putLeased},
		"skipped as purged": {
			before: func(b *retainedBucket, key, value string) { b.put(key, value) },
			after:  func(b *retainedBucket, key, value string) { b.check(b.store.Purge(b.ctx, key)); b.put(key, value) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := startRetained(t, "memory")
			if c.before != nil {
				c.before(b, "oldest", "1")
			}
			good := b.put("k", "good")
			if c.after != nil {
				c.after(b, "oldest", "2")
			}
			b.put("k", "wrong")
			b.discardOldAbove(2, 2)
			plan, err := b.at(good).PlanRollback(b.ctx, ">")
			b.check(err)
			if _, err := b.at(good).Roll(b.ctx, plan); err == nil || !strings.Contains(err.Error(), "has evicted 1 key: oldest") {
				t.Errorf("the rollback left %v, and returned %v", b.current(), err)
			}
		})
	}
}

func TestRollbackDoesNotReportReplacedKeysAsEvicted(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	b.discardOldAbove(100, 1)
	b.put("compacted", "1")
	b.put("renewed", "1")
	b.putLeased("released", "1")
	good := b.put("k", "good")
	b.put("k", "wrong")
	b.put("renewed", "1")
	b.putLeased("released", "2")
	plan, err := b.at(good).PlanRollback(b.ctx, ">")
	b.check(err)
	b.put("renewed", "1")
	b.check(b.store.Delete(b.ctx, "compacted"))
	b.check(b.store.PurgeDeletes(b.ctx, jetstream.DeleteMarkersOlderThan(-1)))
	b.check(b.store.Delete(b.ctx, "released"))
	_, err = b.at(good).Roll(b.ctx, plan)
	b.check(err)
}

// The first transaction evicts keys that the second one expects.
func TestRollbackThatStopsNamesEvictedKeys(t *testing.T) {
	t.Parallel()
	const keys = 1100
	b := startRetained(t, "memory")
	for _, value := range []string{"good", "wrong"} {
		for i := range keys {
			_, err := b.JS.PublishAsync(fmt.Sprintf("$KV.B.%04d", keys-i), []byte(value))
			b.check(err)
		}
		<-b.JS.PublishAsyncComplete()
	}
	b.discardOldAbove(keys, 2)
	plan, err := b.at(keys).PlanRollback(b.ctx, ">")
	b.check(err)
	_, err = b.at(keys).Roll(b.ctx, plan)
	want := fmt.Sprintf("has evicted %d keys", keys-len(b.current()))
	if cli.ExitCode(err) != cli.ExitConflict || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want a conflict with %q", err, want)
	}
}
