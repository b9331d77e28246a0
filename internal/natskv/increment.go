package natskv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// rewriteRouteLasts is how long a rewriteRoute is used before it is looked up again. An upgrade, a new permission or the
// promotion of a mirror therefore takes effect within that time.
const rewriteRouteLasts = time.Minute

// errNotSent wraps a timeout or a lost connection that occurred before the write was sent.
var errNotSent = &Kind{ClassUnavailable, "the write was not sent"}

// Counters increments the keys of a bucket. It is safe for concurrent use.
type Counters struct {
	MayAdopt AdoptionCheck

	bucket *Bucket
	route  atomic.Pointer[rewriteRoute]
}

// AdoptionCheck is called before a fallback moves an ephemeral key to this connection, and prevents that with an error.
// nil permits it.
type AdoptionCheck func(ctx context.Context, b *Bucket, owned *Entry) error

func (check AdoptionCheck) before(ctx context.Context, b *Bucket, prior *Entry) error {
	if check == nil || !prior.Exists() || prior.Header.Get(api.HeaderSession) == "" {
		return nil
	}
	return check(ctx, b, prior)
}

// rewriteRoute says where and how increments, or touches, are sent.
type rewriteRoute struct {
	origin     *Bucket
	native     bool  // the server takes the request from this user
	refusal    error // of an increment, if it does not and has said why
	found      time.Time
	reconnects uint64 // of the connection, when it was found
}

// Counted is the result of an increment.
type Counted struct {
	Value    int64
	Revision uint64
	// Remaining is unknown before cluster format 19, and after the fallback.
	Remaining api.Remaining
	// Adopted is set if the fallback has moved an ephemeral key to this connection. Only the server can keep its owner.
	Adopted bool
}

// NewCounters returns the counters of a bucket. Those of a mirror are in its origin.
func NewCounters(b *Bucket) *Counters { return &Counters{bucket: b} }

// Increment adds to the number in a key. It falls back to compare-and-swap if the server does not know the request, or
// the user may not send it, unless q has KeepExpiry. After an error, the increment may still have been applied, unless
// NoEffect(err) is true.
func (c *Counters) Increment(ctx context.Context, key string, q api.IncrementRequest) (Counted, error) {
	if !kv.ValidKey(key) {
		return Counted{}, jetstream.ErrInvalidKey
	}
	if refused := kv.CheckIncrement(key, &q); refused != nil {
		return Counted{}, replyOf(refused)
	}
	r, err := c.lookUp(ctx, key)
	if err != nil {
		return Counted{}, notSent(err)
	}
	if r.native {
		var reply api.IncrementResponse
		err = r.origin.js.Request(ctx, r.origin.incrementSubject(key), &q, &reply)
		if err == nil && reply.Revision == 0 {
			return Counted{}, errors.New("the reply to an increment has no revision")
		}
		if q.Any() && lacksOptions(err) { // Plain increments keep their route.
			c.route.Store(&r)
			return c.fallBack(ctx, &r, key, &q)
		}
		if !lacksRequest(err) {
			c.route.Store(&r)
			return Counted{Value: reply.Value, Revision: reply.Revision, Remaining: reply.Left()}, err
		}
		if refusal := r.origin.checkFallback(ctx, key, err); refusal != nil {
			return Counted{}, refusal
		}
		r.native, r.refusal = false, err
	}
	counted, err := c.fallBack(ctx, &r, key, &q)
	if err == nil { // A key that the user may not write says nothing about the others.
		c.route.Store(&r)
	}
	return counted, err
}

// lookUp returns the route for an increment of a key.
func (c *Counters) lookUp(ctx context.Context, key string) (_ rewriteRoute, err error) {
	r, known := c.bucket.currentRoute(c.route.Load())
	if known {
		return r, nil
	}
	if r.origin, err = c.bucket.writeTarget(ctx); err != nil || !r.origin.reportsHistory {
		return r, err
	}
	// Extension concludes from silence that a request is unknown, so it must never carry a real increment.
	err = r.origin.js.Extension(ctx, r.origin.incrementSubject(key), r.origin.Info.Config.Name, &api.IncrementRequest{Probe: true}, nil)
	r.native, r.refusal = err == nil, err
	if lacksRequest(err) {
		return r, r.origin.checkFallback(ctx, key, err)
	}
	return r, err
}

// currentRoute returns last if it is still valid, and otherwise a new route for the caller to complete. last may be nil.
func (b *Bucket) currentRoute(last *rewriteRoute) (r rewriteRoute, known bool) {
	reconnects := b.Conn().Stats().Reconnects
	if last != nil && last.reconnects == reconnects && time.Since(last.found) < rewriteRouteLasts {
		return *last, true
	}
	return rewriteRoute{found: time.Now(), reconnects: reconnects}, false
}

// writeTarget returns the bucket that takes b's writes: b itself, or a mirror's origin, which may be in another domain.
func (b *Bucket) writeTarget(ctx context.Context) (_ *Bucket, err error) {
	if b.Info.Config.Mirror != nil {
		if b, err = b.Reopen(ctx); err != nil { // It may have been promoted.
			return nil, err
		}
	}
	m, js := b.Info.Config.Mirror, b.js
	if m == nil {
		return b, nil
	}
	if m.External != nil && m.External.APIPrefix != "" {
		if js.JetStream, err = jetstream.NewWithAPIPrefix(b.Conn(), m.External.APIPrefix, jetstream.WithDefaultTimeout(js.Timeout())); err != nil {
			return nil, err
		}
	}
	name := strings.TrimPrefix(m.Name, kv.StreamName(""))
	origin, err := Open(ctx, js, name)
	switch {
	case err != nil:
		return nil, fmt.Errorf("mirror %s passes increments on to its origin %s: %w", b.Name, name, err)
	case origin.Info.Config.Mirror != nil:
		return nil, errNoWrites.Errorf("%w: write to the bucket at the start of the chain", ErrMirrorOfMirror)
	}
	return origin, nil
}

var errNoWrites = &Kind{ClassInvalid, "the bucket accepts no writes"}

func (b *Bucket) incrementSubject(key string) string {
	return api.IncrementSubject + b.Name + "." + key
}

// lacksRequest reports whether an error proves that an increment or a touch had no effect, and that standard requests may work.
func lacksRequest(err error) bool { return NoSuchRequest(err) || Denied(err) }

// lacksOptions reports whether an error comes from a held cluster or a 0.13 server, which refuse api.IncrementOptions.
func lacksOptions(err error) bool {
	return HasCode(err, api.ErrIncrementHeld.ErrCode, api.ErrInvalidJSON.ErrCode) && !Denied(err)
}

// notSent converts the error of a step that precedes the write, so that NoEffect is true for it.
func notSent(err error) error {
	if NoEffect(err) {
		return err
	}
	return errNotSent.Errorf("%s: %w", errNotSent.Text, err)
}

// replyOf returns an error as the server would have sent it.
func replyOf(e *api.Error) error {
	return &jetstream.APIError{Code: e.Code, ErrorCode: jetstream.ErrorCode(e.ErrCode), Description: e.Description}
}
