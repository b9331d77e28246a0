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
	filter := FilterBelow(prefix)
	found := !strings.Contains(prefix, "/") || kv.ValidPattern(filter) &&
		errors.Is(c.ScanBucket(ctx, bucket, filter, WatchOptions{SkipDeletes: true, NoValues: true}, func(jetstream.KeyValueEntry) error { return errFound }), errFound)
	if found {
		return "to list the keys below it: " + c.Target.Command("cleat", "kv", "ls", bucket, filter)
	}
	return "a filter matches only whole tokens between dots; " + c.HowToListByPrefix(bucket, prefix)
}

// FilterBelow returns the filter for the keys below a prefix, if its slashes were stored as dots.
func FilterBelow(prefix string) string {
	return strings.ReplaceAll(strings.Trim(prefix, "/"), "/", ".") + ".>"
}

// HowToListByPrefix names the command that lists the keys with a prefix that no filter can select.
func (c Client) HowToListByPrefix(bucket, prefix string) string {
	return "to list the keys that start with it: " +
		c.Target.Command("cleat", "kv", "ls", bucket) + " | grep " + cli.Words("^"+strings.ReplaceAll(prefix, ".", `\.`))
}
