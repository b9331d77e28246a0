package lock

import (
	"context"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// renewalsPerTTL is how often a holder renews its lock within one TTL. At this rate, it has more than half of the TTL
// left to retry during a failover.
const renewalsPerTTL = 5

// Lock is a held lock.
type Lock struct {
	Token uint64 // higher than that of every earlier holder

	options Options
	id      string
	lease   string // "" for an unleased lock
	lost    context.Context
	lose    context.CancelCauseFunc
	release func() error
	giveUp  *time.Timer // loses the lock at GiveUpAt, even if a renewal is blocked
	extends chan struct{}

	mu struct {
		sync.Mutex
		renewed time.Time
		refusal error // the server's reason for rejecting the last renewal, unless that was an outage
	}
}

// newLock returns a lock whose last confirmed renewal was sent at renewed. The caller sets release.
func newLock(o Options, id, lease string, token uint64, renewed time.Time) *Lock {
	l := &Lock{Token: token, options: o, id: id, lease: lease, extends: make(chan struct{}, 1)}
	l.mu.renewed = renewed
	l.lost, l.lose = context.WithCancelCause(context.Background())
	l.giveUp = time.AfterFunc(time.Until(l.GiveUpAt()), func() { l.lose(l.expired()) })
	return l
}

// ID identifies this hold, for ReleaseFor.
func (l *Lock) ID() string { return l.id }

// Lost is closed when the holder must stop working. Err then says why.
func (l *Lock) Lost() <-chan struct{} { return l.lost.Done() }

// Err returns nil until the lock is lost.
func (l *Lock) Err() error { return context.Cause(l.lost) }

// ErrAt marks the lock as lost if the time t has passed, and returns l.Err.
func (l *Lock) ErrAt(t time.Time) error {
	if !time.Now().Before(t) {
		l.lose(l.expired())
	}
	return l.Err()
}

// Holds reports whether the latest entry of the lock's key shows this holder.
func (l *Lock) Holds(e *natskv.Entry) bool {
	return claimOf(e).id == l.id || l.lease != "" && leaseOf(e) == l.lease && e.Revision == l.Token
}

// Extended is signaled after a renewal has moved Deadline.
func (l *Lock) Extended() <-chan struct{} { return l.extends }

// Options returns the options in effect. The bucket's TTL may have shortened the lock's.
func (l *Lock) Options() Options { return l.options }

// Deadline returns the time by which the holder must have stopped all work unless the lease is renewed: 90% of the TTL
// after the last renewal. The other 10% is a margin for scheduling delays and for clocks that run at different rates.
func (l *Lock) Deadline() time.Time { return l.renewed().Add(l.options.TTL / 10 * 9) }

// GiveUpAt returns the time at which the lock counts as lost unless its lease is renewed. It is earlier than Deadline,
// so that the holder has time to stop in an orderly way.
func (l *Lock) GiveUpAt() time.Time { return l.renewed().Add(l.options.TTL / 4 * 3) }

func (l *Lock) renewed() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.renewed
}

// Release stops the renewals and frees the lock. The holder must have stopped, because Release can block for longer than
// the lock lasts. After an outage, it fails and continues in the background; see natskv.API.Release.
func (l *Lock) Release() error {
	defer l.giveUp.Stop()
	return l.release()
}

// noteRefusal records the outcome of a renewal for the error that reports a lost lock.
func (l *Lock) noteRefusal(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.refusal = nil
	if natskv.IsAPIError(err) && natskv.Permanent(err) && !natskv.WrongRevision(err) {
		l.mu.refusal = err
	}
}

// expired returns the error for a lock that was lost because its lease could not be renewed in time.
func (l *Lock) expired() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.refusal == nil {
		return ErrExpired.Errorf("lost %s: it could not be renewed in time", l.options.name())
	}
	kind := errLeaseRefused
	if l.lease == "" {
		kind = ErrWriteRefused
	}
	return kind.Errorf("lost %s: the server rejected its renewal: %w", l.options.name(), l.mu.refusal)
}

// extend records the send time of a confirmed renewal. It never revives a lost lock. Calls must not be concurrent.
func (l *Lock) extend(renewed time.Time) {
	if !renewed.After(l.renewed()) || l.Err() != nil || !l.giveUp.Stop() {
		return
	}
	l.mu.Lock()
	l.mu.renewed = renewed
	l.mu.Unlock()
	l.giveUp.Reset(time.Until(l.GiveUpAt()))
	loop.Wake(l.extends)
}
