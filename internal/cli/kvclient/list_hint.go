package kvclient

import (
	"context"
	"errors"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

var errFound = errors.New("a key matches")

// HowToListBelow advises a user who has given a prefix where a filter belongs. The keys of a prefix such as app/ may
// have been stored with dots or with slashes, so it looks for the first kind.
func (c Client) HowToListBelow(ctx context.Context, bucket, prefix string) string {
	filter := strings.ReplaceAll(strings.Trim(prefix, "/"), "/", ".") + ".>"
	found := !strings.Contains(prefix, "/") || kv.ValidPattern(filter) &&
		errors.Is(c.ScanBucket(ctx, bucket, filter, WatchOptions{SkipDeletes: true, NoValues: true}, func(jetstream.KeyValueEntry) error { return errFound }), errFound)
	if found {
		return "to list the keys below it: " + c.Target.Command("cleat", "kv", "ls", bucket, filter)
	}
	return "a filter matches only whole tokens between dots; to list the keys that start with it: " +
		c.Target.Command("cleat", "kv", "ls", bucket) + " | grep " + cli.Words("^"+strings.ReplaceAll(prefix, ".", `\.`))
}
