package dial

import (
	"math/rand/v2"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// backOffAfter is how long reconnects stay as fast as the options say, so that a restart or an election costs no lock.
	backOffAfter = 5 * time.Second

	// The time that is added to a pause is at most backOffMax, and at most backOffWaitsMax times the ReconnectWait.
	backOffMax, backOffWaitsMax = 8 * time.Second, 16
)

// BackOff makes the pauses between reconnects grow while they keep failing, by a random time so that the clients of an
// overloaded server spread out. A nats.CustomReconnectDelay takes precedence, whether it comes earlier or later.
func BackOff(o *nats.Options) {
	if o.CustomReconnectDelayCB == nil {
		o.CustomReconnectDelayCB = (&backoff{options: o}).pause
	}
}

type backoff struct {
	options *nats.Options
	began   atomic.Pointer[time.Time] // the first pause of this outage
}

// pause is a nats.ReconnectDelayHandler. passes counts from 1 in each outage.
func (b *backoff) pause(passes int) time.Duration {
	if passes <= 1 || b.began.Load() == nil {
		b.began.Store(new(time.Now()))
	}
	extra := min(time.Since(*b.began.Load())-backOffAfter, backOffMax, backOffWaitsMax*b.options.ReconnectWait)
	return usualPause(b.options) + rand.N(max(extra, 1))
}

// hasUsersDelay reports whether the options have a nats.CustomReconnectDelay other than that of BackOff.
func hasUsersDelay(o *nats.Options) bool {
	code := func(f nats.ReconnectDelayHandler) uintptr { return reflect.ValueOf(f).Pointer() }
	return o.CustomReconnectDelayCB != nil && code(o.CustomReconnectDelayCB) != code(new(backoff).pause)
}

// usualPause returns the time that nats.go would wait after a pass.
func usualPause(o *nats.Options) time.Duration {
	jitter := o.ReconnectJitter
	if o.Secure || o.TLSConfig != nil {
		jitter = o.ReconnectJitterTLS
	}
	return o.ReconnectWait + rand.N(max(jitter, 1))
}
