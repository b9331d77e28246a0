package lock

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	// TTLMin leaves time to renew and to stop a command.
	TTLMin = time.Second

	// Forever is the Options.Wait of a contender that never gives up.
	Forever time.Duration = -1

	retryPause = 100 * time.Millisecond

	// dataWait is how long a call with neither a deadline nor Options.Notify waits while the lock's key holds data. Only an
	// error can tell its caller, but a brief value may be the lock of a program that creates and deletes the key itself.
	dataWait = 5 * time.Second

	occupiedByData = "occupied by a value that is not a lock (" + api.LockHintOccupied + ")"
)

// Options describe a contender.
type Options struct {
	Bucket, Key string
	Value       []byte
	TTL         time.Duration
	Wait        time.Duration     // how long to wait for another holder, or Forever
	Notify      func(text string) // reports progress to the user; may be nil
}

func (o *Options) name() string { return o.Bucket + " > " + o.Key }

func (o *Options) subject(verb string) string {
	return api.LockSubject + verb + "." + o.Bucket + "." + o.Key
}

func (o *Options) notify(format string, args ...any) {
	if o.Notify != nil {
		o.Notify(fmt.Sprintf(format, args...))
	}
}

// withGrant adds the grant that the lock needs to a denial. It returns other errors as they are.
func (o *Options) withGrant(err error) error {
	if !errors.Is(err, natskv.ErrDenied) && !natskv.HasCode(err, api.ErrKeysDenied.ErrCode) {
		return err
	}
	return errDenied.Errorf("the lock %s needs the grant write:%s:%s: %w", o.name(), o.Bucket, o.Key, natskv.Violation(err))
}

// leaseTTL returns the TTL in whole seconds, as the server requires.
func (o *Options) leaseTTL() time.Duration { return (o.TTL + time.Second - 1).Truncate(time.Second) }

// call is one call of Acquire.
type call struct {
	Options
	js    natskv.API
	start time.Time

	announced, warned bool      // the user has been told that the call waits, or that it retries
	dataSince         time.Time // when the call found data in the key; zero if it holds none

	// If the call has waited on the server, these are the bucket's epoch then and the longest TTL of a holder. In another
	// epoch, the bucket may have forgotten a holder that still runs.
	epoch     string
	holderTTL time.Duration
}

// Acquire waits for a lock and then renews it until Release. It fails with ErrHeld if it gives up.
func Acquire(ctx context.Context, js natskv.API, o Options) (*Lock, error) {
	if err := checkKey(o.Key); err != nil {
		return nil, err
	}
	c := &call{Options: o, js: js, start: time.Now()}
	var b *natskv.Bucket
	err := whileOpening(ctx, js, o.Bucket, c.until(), o.Notify, func() (err error) {
		b, err = openBucket(ctx, js, o.Bucket)
		return err
	})
	if err != nil {
		return nil, o.withGrant(err)
	}
	return c.acquire(ctx, b)
}

// AcquireIn is Acquire for a bucket that is already open, and saves a request. It ignores o.Bucket.
func AcquireIn(ctx context.Context, b *natskv.Bucket, o Options) (*Lock, error) {
	if err := checkKey(o.Key); err != nil {
		return nil, err
	}
	o.Bucket = b.Name
	return (&call{Options: o, js: b.API(), start: time.Now()}).acquire(ctx, b)
}

func (c *call) acquire(ctx context.Context, b *natskv.Bucket) (*Lock, error) {
	var refusal error
	if b.ReportsEpoch() && len(c.Value) <= api.LockValueBytesMax && c.TTL <= api.LeaseTTLMax {
		l, err := c.acquireOnServer(ctx, b)
		if !declined(err) {
			return l, err
		}
		refusal = err
	}
	l, err := c.acquireByWriting(ctx)
	switch {
	case !natskv.Denied(err):
		return l, err
	case natskv.Denied(refusal): // The denial of an internal key would suggest the wrong grant.
		return nil, c.withGrant(refusal)
	}
	return nil, errDenied.Errorf("the server cannot keep the lock %s, so locking needs read+write grants for %s and %[2]s._cleat.*: %w",
		c.name(), c.Key, natskv.Violation(err))
}

// declined reports whether the server has definitely refused a lock request that ordinary requests can replace.
func declined(err error) bool {
	return natskv.Classify(err) == natskv.ClassUnsupported || natskv.Denied(err) || natskv.HasCode(err, api.ErrLeaseLimit.ErrCode)
}

// until returns the end of the call's wait, or zero.
func (c *call) until() time.Time {
	if c.Wait == Forever {
		return time.Time{}
	}
	return c.start.Add(c.Wait)
}

func (c *call) expired() bool { return c.Wait != Forever && time.Since(c.start) >= c.Wait }

// whileOpening retries fn during a failover; see natskv.API.Persist.
func whileOpening(ctx context.Context, js natskv.API, bucket string, until time.Time, notify func(string), fn func() error) error {
	return js.Persist(ctx, until, func(err error) {
		if notify != nil {
			notify(fmt.Sprintf("cannot open bucket %s yet, will retry: %v", bucket, err))
		}
	}, fn)
}

// announce reports that the call waits: at first, and whenever the key comes to hold data. holder describes the lock's
// state.
func (c *call) announce(data bool, holder func() string) {
	if !data {
		c.dataSince = time.Time{}
	} else if c.dataSince.IsZero() {
		c.dataSince, c.announced = time.Now(), false
	}
	if !c.announced && c.Notify != nil {
		c.notify("waiting for %s, which is %s", c.name(), holder())
	}
	c.announced = true
}

// blockedByData reports whether the call has waited for dataWait, and has no other way to report the data.
func (c *call) blockedByData(ctx context.Context) bool {
	_, hasDeadline := ctx.Deadline()
	return !hasDeadline && c.Notify == nil && !c.dataSince.IsZero() && time.Since(c.dataSince) >= dataWait
}

// isData reports whether an entry is a value that no lock has written.
func isData(e *natskv.Entry) bool { return e.Exists() && leaseOf(e) == "" && claimOf(e).id == "" }

// isLastingData reports whether an entry is data that does not go away by itself.
func isLastingData(b *natskv.Bucket, e *natskv.Entry) bool {
	ttl := e.Header.Get(jetstream.MsgTTLHeader)
	expires := ttl != "never" && (ttl != "" || b.Info.Config.MaxAge > 0)
	return isData(e) && !expires && e.Header.Get(api.HeaderSession) == ""
}

// warn reports once that the call retries.
func (c *call) warn(err error) {
	if !c.warned && c.Wait != 0 {
		c.warned = true
		c.notify("cannot acquire %s yet, will retry: %v", c.name(), err)
	}
}

// describe says why a lock is not free, given its key's latest entry.
func describe(e *natskv.Entry, newEpoch bool) string {
	switch {
	case isData(e):
		return occupiedByData
	case e.Exists():
		return fmt.Sprintf("held by %.80q", e.Value)
	case newEpoch:
		return "possibly held, for up to one TTL, by a process from before the bucket lost data"
	}
	return "held by another process"
}

func checkKey(key string) error {
	if !kv.ValidKey(key) {
		return jetstream.ErrInvalidKey
	}
	if strings.Contains(key+".", "._cleat.") {
		return errInvalid.Errorf("invalid key %q: the token _cleat is reserved for the lock's own keys", key)
	}
	return nil
}

// openBucket rejects a bucket that is a mirror, because a mirror may lag behind its origin.
func openBucket(ctx context.Context, js natskv.API, bucket string) (*natskv.Bucket, error) {
	b, err := natskv.Open(ctx, js, bucket)
	if err == nil && b.Info.Config.Mirror != nil {
		return nil, ErrMirror.Errorf("bucket %s mirrors stream %s and may lag behind it", bucket, b.Info.Config.Mirror.Name)
	}
	return b, err
}
