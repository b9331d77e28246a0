package kvclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Roll carries out a rollback plan in transactions, writing each key with compare-and-swap. It stops at the first
// failure, and returns the results of the changes made until then.
func (c Past) Roll(ctx context.Context, plan *Rollback) (results []ChangeResult, err error) {
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	if evictsOldest(&b.Info.Config) {
		return c.rollAndCheckEvicted(ctx, b, plan)
	}
	return c.roll(ctx, b, plan)
}

func (c Past) roll(ctx context.Context, b *natskv.Bucket, plan *Rollback) (results []ChangeResult, err error) {
	x := &executor{client: c.Client, bucket: c.Bucket, origin: b, scope: plan.filter, revision: plan.seen, fence: plan.fence,
		keepsMarkers: true, ttl: plan.ttlHeader}
	pending := slices.Clone(plan.Changes) // The plan keeps the values of the preview, for the report.
	for _, m := range plan.marks {
		err := x.mark(ctx, x.commit, []Change{m}, pending)
		if natskv.Permanent(err) && !conflicted(err) {
			c.warn(fmt.Sprintf("hosts may get a part of the rollback, because %s cannot be marked as incomplete: %v", m.Key, err))
		} else if err != nil {
			return nil, c.explainRoll(err)
		}
	}
	inParts := !fitsOnePart(pending)
	for {
		firstShape := slices.IndexFunc(pending, func(c Change) bool { return keyfile.IsShapeKey(c.Key) })
		if !inParts || firstShape < 0 {
			firstShape = len(pending)
		}
		attempted, err := writeParts(ctx, x.commit, pending[:firstShape], pending[firstShape:])
		if err == nil {
			return append(results, attempted...), nil
		}
		done := slices.IndexFunc(attempted, func(r ChangeResult) bool { return r.Err != nil })
		results = append(results, attempted[:done]...)
		dropped := c.dropEnclosingShape(plan, pending[done:len(attempted)], err)
		if dropped == "" {
			return results, c.explainRoll(err)
		}
		pending = slices.DeleteFunc(pending[done:], func(c Change) bool { return c.Key == dropped })
	}
}

// ttlHeader returns the TTL with which a key is restored, or "". The value keeps its deadline, rounded up to a second.
func (plan *Rollback) ttlHeader(key string) (string, error) {
	ttl := plan.ttls[key]
	switch {
	case plan.renewed[key]:
		ttl = plan.config.MaxAge
	case ttl == 0:
		return "", nil
	case ttl < 0:
		return "never", nil
	default:
		ttl -= time.Since(plan.made)
	}
	if ttl <= 0 {
		return "", &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("the earlier value of %s expired after the rollback was previewed", key)}
	}
	return strconv.FormatInt(int64((ttl+time.Second-1)/time.Second), 10), nil
}

// explainRoll turns the error of a rollback transaction into advice for the user.
func (c Past) explainRoll(err error) error {
	var largest *natskv.PartsError
	var refused *jetstream.APIError
	switch {
	case conflicted(err):
		return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("a key of %s changed after the rollback was previewed", c.Bucket)}
	case !errors.As(err, &largest) || !errors.As(err, &refused):
		return Explain(err, c.Bucket, "")
	}
	e := &cli.Error{Code: cli.ExitGeneral,
		Err: fmt.Errorf("key %s is too large for a transaction (%s)", largest.Key, cli.Plural(largest.Size, "byte"))}
	switch uint16(refused.ErrorCode) {
	case api.ErrMessageExceedsMaximum.ErrCode:
		e.Hints = []string{"it exceeds the bucket's --max-value-size or the server's max_payload; raise the limit, or use a filter that excludes the key"}
	// These errors mean that the server cannot accept a value that is split over several messages. nats-server does not
	// recognize the parts, so it reports a missing batch sequence or an incomplete batch.
	case api.ErrAtomicSequenceMissing.ErrCode, api.ErrAtomicIncomplete.ErrCode:
		e.Err = fmt.Errorf("%w: %s", e.Err, refused.Description)
		e.Hints = []string{"only cleat accepts a value within about 150 bytes of the size limit; " +
			"raise --max-value-size or max_payload, or use a filter that excludes the key"}
	default:
		return Explain(err, c.Bucket, "")
	}
	return e
}
