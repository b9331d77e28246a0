package natskv

import (
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// This file increments a key by compare-and-swap: on nats-server, before cluster format 15, and for users who may not
// send the request. It follows the rules of internal/stream/increment.go.

// The longest pause after a conflict doubles from swapPauseMin, and starts over after swapPauseSteps conflicts, so that
// the caller who has waited longest does not get the fewest attempts.
const swapPauseMin, swapPauseSteps = 2 * time.Millisecond, 8

var errContended = &Kind{ClassBusy, "other writers kept changing the key, so nothing was written"}

// ErrNoKeepExpiry refuses the one option that has no fallback. A put's TTL is whole seconds from now, so a client that
// keeps retrying would postpone the deadline forever.
var ErrNoKeepExpiry = &Kind{ClassUnsupported, "keeping a key's deadline needs cleat 0.14 on all servers, with the upgrade finalized"}

// fallBack increments a key without the request, which the server has answered with r.refusal.
func (c *Counters) fallBack(ctx context.Context, r *rewriteRoute, key string, q *api.IncrementRequest) (Counted, error) {
	switch {
	case !q.KeepExpiry:
		return r.origin.incrementBySwap(ctx, key, q, c.MayAdopt)
	case Denied(r.refusal):
		return Counted{}, r.refusal
	}
	return Counted{}, ErrNoKeepExpiry
}

// incrementBySwap repeats a write only after a refusal, and for no longer than the API's timeout.
func (b *Bucket) incrementBySwap(ctx context.Context, key string, q *api.IncrementRequest, mayAdopt AdoptionCheck) (Counted, error) {
	if refused := ConfigOf(&b.Info.Config).CheckRewrite(api.ErrIncrementInvalid); refused != nil {
		return Counted{}, replyOf(refused)
	}
	var ended string // a lease that the bucket does not have
	for attempt, until := 0, time.Now().Add(b.js.Timeout()); ; attempt++ {
		prior, err := b.Last(ctx, key)
		if err != nil {
			return Counted{}, notSent(err)
		}
		if q.MustExist && !prior.Exists() {
			return Counted{}, replyOf(api.ErrNoMessageFound)
		}
		value, err := b.sum(ctx, prior, q.By())
		if err != nil {
			return Counted{}, notSent(err)
		}
		if err := mayAdopt.before(ctx, b, prior); err != nil {
			return Counted{}, err
		}
		put := &Entry{Key: key, Value: strconv.AppendInt(nil, value, 10), Header: b.counterHeader(prior, q, ended)}
		lease := put.Header.Get(api.HeaderLease)
		revision, err := b.Write(ctx, put, &prior.Revision)
		switch {
		case err == nil:
			return Counted{Value: value, Revision: revision, Remaining: api.Remaining{Expiry: api.ExpiryUnknown},
				Adopted: prior.Exists() && prior.Header.Get(api.HeaderSession) != ""}, nil
		case lease != "" && ConflictsAt(err, prior.Revision): // This is how the server protects the locks that it keeps.
			return Counted{}, replyOf(api.ErrIncrementOfLock)
		case lease != "" && HasCode(err, api.ErrLeaseNotFound.ErrCode): // The key is deleted, or is a copy from another bucket.
			ended = lease
		case !WrongRevision(err):
			return Counted{}, err
		}
		if !pauseAfterConflict(ctx, attempt, until) {
			return Counted{}, errContended
		}
	}
}

// pauseAfterConflict reports whether a compare-and-swap is to be tried again.
func pauseAfterConflict(ctx context.Context, attempt int, until time.Time) bool {
	return time.Now().Before(until) && loop.Sleep(ctx, rand.N(swapPauseMin<<(attempt%swapPauseSteps)))
}

// sum returns the new value of a key whose latest entry is prior.
func (b *Bucket) sum(ctx context.Context, prior *Entry, amount int64) (int64, error) {
	if !prior.Exists() {
		return amount, nil
	}
	locked, err := b.ClaimsLock(ctx, prior)
	n, isInteger := kv.ParseCounter(prior.Value)
	n, fits := kv.AddCounter(n, amount)
	switch {
	case err != nil:
		return 0, err
	case locked:
		return 0, replyOf(api.ErrIncrementOfLock)
	case !isInteger:
		return 0, replyOf(api.ErrNotInteger)
	case !fits:
		return 0, replyOf(api.ErrIncrementOverflow)
	}
	return n, nil
}

// ClaimsLock reports whether a value is that of a holder who has taken a lock with ordinary writes.
func (b *Bucket) ClaimsLock(ctx context.Context, e *Entry) (bool, error) {
	if e.Header.Get(api.HeaderLease) == "" {
		return e.Header.Get("Cleat-Lock") != "", nil
	}
	guard, err := b.Last(ctx, e.Key+kv.LockGuardSuffix)
	if Denied(err) { // The user's permissions name only the key itself.
		return false, nil
	}
	return err == nil && !guard.Exists() && kv.LockGrace(guard.Value, nil) > 0, err
}

// counterHeader returns the header of the put that replaces prior. It keeps prior's TTL, and its lease unless that has
// ended.
func (b *Bucket) counterHeader(prior *Entry, q *api.IncrementRequest, ended string) nats.Header {
	h := nats.Header{}
	if prior.Exists() {
		// Per-key TTLs may have been enabled since the bucket was opened, and only a copied value has an ineffective TTL.
		if ttl := prior.Header.Get(header.TTL); ttl != "" && (b.Info.Config.AllowMsgTTL || len(b.Info.Config.Sources) == 0) {
			h.Set(header.TTL, ttl)
		}
		if lease := prior.Header.Get(api.HeaderLease); lease != "" && lease != ended {
			h.Set(api.HeaderLease, lease)
		}
	}
	if q.TTL != 0 {
		h.Set(header.TTL, q.TTL.String())
	}
	if q.Message != "" {
		h.Set(api.HeaderMessage, q.Message)
	}
	return h
}

// checkFallback returns the server's refusal of an increment or a touch, unless the fallback's read and write get answers. An import
// or a leaf connection may drop what it does not permit, and a dropped write would have an unknown outcome. The refusal
// alone does not decide, because it may concern only the request's subject.
func (b *Bucket) checkFallback(ctx context.Context, key string, refusal error) error {
	if !HasCode(refusal, api.ErrKeysDenied.ErrCode) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, b.js.Timeout()/2) // The caller should get the refusal before its own deadline.
	defer cancel()
	_, err := b.Last(ctx, key)
	if err == nil {
		_, err = b.ProbeRevision(ctx, key)
	}
	if class := Classify(err); class == ClassNoReply || class == ClassNoResponder || class == ClassDenied {
		return refusal
	}
	return nil
}
