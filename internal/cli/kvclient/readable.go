package kvclient

import (
	"context"
	"encoding/json"
	"fmt"
	"math"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ReadsAll reports whether the user may read all keys that match a pattern. Otherwise the server leaves some out of
// listings and watches, without an error.
func (c Client) ReadsAll(ctx context.Context, bucket, pattern string) (bool, error) {
	if !kv.ValidBucket(bucket) || !kv.ValidPattern(pattern) {
		return true, nil // The read itself reports it.
	}
	// The offset makes the server list no key names. The bucket name is a wildcard, because a mirror stores its keys
	// under its origin's name.
	body, err := json.Marshal(&api.StreamInfoRequest{SubjectsFilter: kv.Subject("*", pattern), Offset: math.MaxInt32})
	if err != nil {
		return false, err
	}
	var reply api.Header
	if err = c.Request(ctx, "STREAM.INFO."+kv.StreamName(bucket), body, &reply); natskv.Denied(err) {
		return false, nil
	}
	return !reply.Partial, Explain(err, bucket, pattern)
}

// RequireAll returns an error unless the user may read all keys that match a pattern. what names the operation that
// needs them.
func (c Client) RequireAll(ctx context.Context, bucket, pattern, what string) error {
	if all, err := c.ReadsAll(ctx, bucket, pattern); all || err != nil {
		return err
	}
	return &cli.Error{
		Code: cli.ExitAuth, Err: fmt.Errorf("%s needs permission to read all keys that match %s in bucket %s", what, pattern, bucket),
		Hints: []string{"give a filter within the user's grants, or connect as another user"},
	}
}
