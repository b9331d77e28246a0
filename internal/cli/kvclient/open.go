package kvclient

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ExplainWrite is like Explain, for a write. If a write to a mirror got no answer, the error names the mirror's origin.
func (c Client) ExplainWrite(ctx context.Context, err error, bucket, key string) error {
	if natskv.NoResponders(err) {
		if b, failed := natskv.Open(ctx, c.JS, bucket); failed == nil && b.Info.Config.Mirror != nil {
			e := &cli.Error{Code: cli.ExitUnavailable, Err: b.ExplainUnanswered(ctx, err), Hints: []string{"show its origin: cleat kv info " + bucket}}
			if errors.Is(e.Err, natskv.ErrMirrorOfMirror) {
				e.Code = cli.ExitGeneral
			}
			return e
		}
	}
	return Explain(err, bucket, key)
}

// OpenForKey validates a key and opens its bucket for reads and writes with headers.
func (c Client) OpenForKey(ctx context.Context, bucket, key string) (*natskv.Bucket, error) {
	if !kv.ValidKey(key) {
		return nil, jetstream.ErrInvalidKey
	}
	return natskv.Open(ctx, c.JS, bucket)
}

// missingBucket is the error for a bucket that does not exist.
type missingBucket string

func (b missingBucket) Error() string { return "bucket not found: " + string(b) }

// BucketMissing reports whether an explained error says that a bucket does not exist.
func BucketMissing(err error) bool { return errors.As(err, new(missingBucket)) }

const listBucketsHint = "list buckets: cleat kv ls"

// IsMissingBucket reports whether an error from Explain says that this bucket does not exist.
func IsMissingBucket(err error, bucket string) bool { return errors.Is(err, missingBucket(bucket)) }

// SuggestBucket replaces the advice to create a missing bucket if an existing one has a similar name.
func (c Client) SuggestBucket(ctx context.Context, err error) error {
	missing, ok := errors.AsType[missingBucket](err)
	if !ok {
		return err
	}
	if near := c.SimilarBucket(ctx, string(missing)); near != "" {
		return &cli.Error{Code: cli.ExitCode(err), Err: err, Hints: []string{"did you mean " + near + "?", listBucketsHint}}
	}
	return err
}

// SimilarBucket returns the bucket that a missing one may be a typo for, or "".
func (c Client) SimilarBucket(ctx context.Context, missing string) string {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout/2)
	defer cancel()
	c.Tolerate("STREAM.NAMES")
	names, _ := c.BucketNames(ctx) // A failure costs only the suggestion.
	byLowerCase := map[string]string{}
	for _, name := range names {
		byLowerCase[strings.ToLower(name)] = name
	}
	if near := byLowerCase[config.Nearest(missing, slices.Collect(maps.Keys(byLowerCase)))]; near != missing {
		return near
	}
	return ""
}
