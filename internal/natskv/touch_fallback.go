package natskv

import (
	"context"
	"maps"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// This file touches a key by compare-and-swap, wherever the request is not available. It follows the rules of
// internal/stream/touch.go, except that it always stores a revision.

// touchBySwap starts over with the newer value after a conflict, for no longer than the API's timeout.
func (b *Bucket) touchBySwap(ctx context.Context, key string, q *api.TouchRequest, mayAdopt AdoptionCheck) (Touched, error) {
	for attempt, until := 0, time.Now().Add(b.js.Timeout()); ; attempt++ {
		touched, err := b.swapOnce(ctx, key, q, mayAdopt)
		if !WrongRevision(err) {
			return touched, err
		}
		if !pauseAfterConflict(ctx, attempt, until) {
			return Touched{}, errContended
		}
	}
}

func (b *Bucket) swapOnce(ctx context.Context, key string, q *api.TouchRequest, mayAdopt AdoptionCheck) (Touched, error) {
	e, err := b.Last(ctx, key)
	if err != nil {
		return Touched{}, notSent(err)
	}
	if !e.Exists() {
		return Touched{}, jetstream.ErrKeyNotFound
	}
	// A rewrite would depose the holder, and leave a value that blocks the lock until it expires.
	locked, err := b.ClaimsLock(ctx, e)
	if err != nil {
		return Touched{}, notSent(err)
	}
	if locked {
		return Touched{}, replyOf(api.ErrIncrementOfLock)
	}
	touched := Touched{Entry: e, Remaining: api.Remaining{Expiry: api.ExpiryUnknown}}
	prior, owned := *e, e.Header.Get(api.HeaderSession) != ""
	e.Header = TouchedHeader(e.Header)
	if q.TTL != 0 {
		e.Header.Set(header.TTL, q.TTL.String())
	}
	if q.Message != "" {
		e.Header.Set(api.HeaderMessage, q.Message)
	}
	if e.Header.Get(header.TTL) == "" && b.Info.Config.MaxAge == 0 {
		current, err := b.Reopen(ctx) // It may have been given a TTL since it was opened.
		if err != nil {
			return Touched{}, notSent(err)
		}
		if current.Info.Config.MaxAge == 0 {
			touched.NoTTL = true
			return touched, nil
		}
	}
	if err := mayAdopt.before(ctx, b, &prior); err != nil {
		return Touched{}, err
	}
	revision, err := b.Write(ctx, e, &e.Revision)
	if e.Header.Get(api.HeaderLease) != "" && ConflictsAt(err, e.Revision) { // This is how the server protects the locks that it keeps.
		return Touched{}, replyOf(api.ErrIncrementOfLock)
	}
	if err != nil {
		return Touched{}, err
	}
	e.Revision, e.Created, touched.Adopted = revision, time.Time{}, owned // An acknowledgement has no time.
	return touched, nil
}

// TouchedHeader returns the headers to keep when a value is rewritten to restart its TTL. It drops the headers that
// applied only to the original write.
func TouchedHeader(stored nats.Header) nats.Header {
	h := nats.Header{}
	maps.Copy(h, stored)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return name != header.TTL && name != api.HeaderLease && !kv.OfValue(name)
	})
	return h
}
