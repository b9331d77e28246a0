package natskv

import (
	"context"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// Touches restarts the TTLs of a bucket's keys. It is safe for concurrent use.
type Touches struct {
	MayAdopt AdoptionCheck

	bucket *Bucket
	route  atomic.Pointer[rewriteRoute]
}

// Touched is the result of a touch.
type Touched struct {
	*Entry
	Remaining api.Remaining // unknown after the fallback
	// NoTTL is set if neither the key nor its bucket has a TTL, so that the key was only read.
	NoTTL bool
	// Adopted is set if the fallback has moved an ephemeral key to this connection.
	Adopted bool
}

// NewTouches returns the touches of a bucket. Those of a mirror go to its origin.
func NewTouches(b *Bucket) *Touches { return &Touches{bucket: b} }

// Touch restarts a key's TTL, and returns its entry, or jetstream.ErrKeyNotFound. It falls back to compare-and-swap if the
// server does not know the request, or refuses it for this user or bucket. After an error, the touch may still have been
// applied, unless NoEffect(err) is true. Without q.TTL, it is safe to repeat.
func (t *Touches) Touch(ctx context.Context, key string, q api.TouchRequest) (Touched, error) {
	if !kv.ValidKey(key) {
		return Touched{}, jetstream.ErrInvalidKey
	}
	if refused := kv.CheckTouch(key, &q); refused != nil {
		return Touched{}, replyOf(refused)
	}
	r, known := t.bucket.currentRoute(t.route.Load())
	if !known {
		origin, err := t.bucket.writeTarget(ctx) // The fallback works without it, by reading the mirror.
		r.origin, r.native = origin, err == nil && origin.reportsHistory
	}
	if r.native {
		touched, err := r.origin.requestTouch(ctx, key, &q, known)
		if !lacksRequest(err) && !HasCode(err, api.ErrTouchInvalid.ErrCode) {
			if err == nil || IsAPIError(err) {
				t.route.Store(&r)
			}
			if HasCode(err, api.ErrNoMessageFound.ErrCode) {
				err = jetstream.ErrKeyNotFound
			}
			return touched, err
		}
		if refusal := t.bucket.checkFallback(ctx, key, err); refusal != nil {
			return Touched{}, refusal
		}
		r.native = false
	}
	touched, err := t.bucket.touchBySwap(ctx, key, &q, t.MayAdopt)
	if err == nil { // A key that the user may not write says nothing about the others.
		t.route.Store(&r)
	}
	return touched, err
}

// requestTouch sends the request. answered says that the server is known to answer it. Otherwise silence may count as
// the lack of the request, so a touch that is not safe to repeat waits for a probe.
func (b *Bucket) requestTouch(ctx context.Context, key string, q *api.TouchRequest, answered bool) (Touched, error) {
	a, subject, stream := b.js, api.TouchSubject+b.Name+"."+key, b.Info.Config.Name
	exchange := a.exchange
	switch {
	case answered:
	case q.TTL == 0:
		exchange = a.extensionExchange(stream)
	default:
		if err := a.Extension(ctx, subject, stream, &api.TouchRequest{Probe: true}, nil); err != nil {
			return Touched{}, notSent(err)
		}
	}
	m, err := reroute(ctx, a, changes, func() (*nats.Msg, error) {
		m, err := a.send(ctx, subject, q, exchange)
		if err == nil && m.Header.Get(jetstream.SequenceHeader) == "" {
			err = DecodeReply(m.Data, nil)
		}
		return m, err
	})
	if err != nil {
		return Touched{}, err
	}
	e, err := b.DirectEntry(m)
	remaining := api.ParseRemaining(m.Header.Get(api.HeaderExpiry), m.Header.Get(api.HeaderRemaining))
	never := header.ParseTTL(m.Header.Get(header.TTL)) < 0
	return Touched{Entry: e, Remaining: remaining, NoTTL: !remaining.HasDeadline() && !never}, err
}
