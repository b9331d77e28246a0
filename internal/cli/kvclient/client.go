// Package kvclient holds the logic behind the kv commands: JetStream API requests, bulk reads and writes,
// transactions, backups, and the translation of errors into advice. It never prints or prompts.
package kvclient

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// Client makes the requests that commands and shell completion share. It never prints or prompts.
type Client struct {
	*cli.Session
	Lease   string        // the id of the lease that Writable attaches keys to, or ""
	Message string        // the reason that writes carry; see Writable
	TTL     time.Duration // of the keys that Writable writes, NeverExpires or 0

	Warn func(text string) // receives the warnings about writes; may be nil
}

// APIPrefix returns the prefix of this connection's JetStream API subjects, with its final dot.
func (c Client) APIPrefix() string { return c.API().Prefix() }

// Request sends a request to the JetStream API and decodes the answer; see natskv.API.Request.
func (c Client) Request(ctx context.Context, subject string, body, into any) error {
	return c.API().Request(ctx, subject, body, into)
}

// BucketNames lists the buckets, sorted by name.
func (c Client) BucketNames(ctx context.Context) ([]string, error) {
	streams, err := c.API().AllStreamNames(ctx)
	var names []string
	for _, stream := range streams {
		if name, ok := kv.BucketName(stream); ok {
			names = append(names, name)
		}
	}
	return names, err
}

// KeysWithPrefix returns up to limit keys that start with prefix, sorted. The server filters by the complete
// dot-separated tokens of prefix, and the client checks the rest.
func (c Client) KeysWithPrefix(ctx context.Context, bucket, prefix string, limit int) []string {
	filter := ">"
	if i := strings.LastIndexByte(prefix, '.'); i >= 0 {
		filter = prefix[:i+1] + ">"
	}
	var keys []string
	// Ignore errors: partial shell completions are better than none, and the command itself will report the error.
	_ = c.ScanBucket(ctx, bucket, filter, WatchOptions{SkipDeletes: true, NoValues: true}, func(e jetstream.KeyValueEntry) error {
		if strings.HasPrefix(e.Key(), prefix) {
			keys = append(keys, e.Key())
		}
		if len(keys) == limit {
			return io.EOF // The limit is reached, so stop reading.
		}
		return nil
	})
	slices.Sort(keys)
	return keys
}
