package kvclient

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Increment adds to the number in a key, with the client's Message and TTL; see natskv.Counters.
func (w *Writer) Increment(ctx context.Context, key string, amount int64, options api.IncrementOptions) (natskv.Counted, error) {
	c := w.client
	c.Tolerate(api.IncrementSubject)
	put := []overwrite{{natskv.Entry{Key: key}, c.header()}}
	ephemeral := w.bucket.Info.Config.Metadata[api.MetadataEphemeral] != ""
	if ephemeral && kv.ValidKey(key) {
		_ = w.readPriors(ctx, put) // A failure costs only the warning.
	}
	q := api.IncrementRequest{Amount: &amount, TTL: c.TTL, Message: c.Message, IncrementOptions: options}
	counters := natskv.NewCounters(w.bucket)
	counters.MayAdopt = c.checkAbandoned
	counted, err := counters.Increment(ctx, key, q)
	switch {
	case counted.Adopted && c.Warn != nil:
		c.Warn("key " + key + " no longer belongs to the connection that wrote it, because the increment fell back to a put")
	case err == nil && ephemeral && !put[0].prior.Exists(): // An existing key keeps its owner.
		c.warnOfLifetimes(ctx, w.bucket, put)
	}
	return counted, err
}

// ExplainIncrement is ExplainWrite for an increment.
func (c Client) ExplainIncrement(ctx context.Context, err error, bucket, key string) error {
	if natskv.HasCode(err, api.ErrNoMessageFound.ErrCode) {
		return Explain(jetstream.ErrKeyNotFound, bucket, key)
	}
	explained, showValue := c.ExplainWrite(ctx, err, bucket, key), "show the value: cleat kv get "+cli.Words(bucket, key)
	refused := func(reason *api.Error, hint string) error {
		return &cli.Error{Code: cli.ExitCode(explained), Err: fmt.Errorf("cannot increment %s > %s: %s", bucket, key, reason.Description),
			Hints: []string{"nothing was changed; " + hint}}
	}
	switch {
	case natskv.HasCode(err, api.ErrNotInteger.ErrCode):
		return refused(api.ErrNotInteger, showValue)
	case natskv.HasCode(err, api.ErrIncrementOverflow.ErrCode):
		return refused(api.ErrIncrementOverflow, showValue)
	case natskv.HasCode(err, api.ErrIncrementOfLock.ErrCode):
		return refused(api.ErrIncrementOfLock, "give the counter a key of its own")
	case errors.Is(err, natskv.ErrNoKeepExpiry):
		return cli.WithHints(explained, "nothing was changed; see what the upgrade still needs: cleat cluster upgrade status")
	case !natskv.NoEffect(err) && cli.ExitCode(err) != cli.ExitConflict:
		return cli.WithHints(explained, "running it again may count twice; "+showValue)
	}
	return explained
}
