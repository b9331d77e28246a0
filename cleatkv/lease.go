package cleatkv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// renewalsPerTTL leaves more than half of the TTL for retries during a failover.
const renewalsPerTTL = 5

var errNotRenewed = errors.New("it could not be renewed in time")

// Lease keeps keys alive. It renews itself until [Lease.Revoke]. When it ends, its keys are deleted atomically.
type Lease struct {
	id     string
	ctx    *heldContext
	revoke func() error
}

// Grant creates a lease. The TTL is a whole number of seconds.
func (b *Bucket) Grant(ctx context.Context, ttl time.Duration) (*Lease, error) {
	var info api.LeaseInfo
	var giveUpAt atomic.Pointer[time.Time]
	renewed := func(sent time.Time) { giveUpAt.Store(new(sent.Add(ttl / 4 * 3))) }
	err := b.persist(ctx, func() (err error) {
		renewed(time.Now())
		if info, err = b.grant(ctx, ttl); err == nil && time.Until(*giveUpAt.Load()) < ttl/2 {
			renewed(time.Now()) // The grant has waited for a failover.
			_, err = b.api.RenewLease(ctx, b.core.Name, info.ID)
		}
		return err
	})
	if err != nil {
		return nil, failed("grant a lease", err)
	}
	held := newHeldContext(ctx, "lease "+info.ID, func() error {
		if time.Now().Before(*giveUpAt.Load()) {
			return nil
		}
		return errNotRenewed
	})
	var renewing sync.WaitGroup
	renewing.Go(func() {
		// The loss comes from a timer, so that a blocked renewal cannot delay it.
		giveUp := time.AfterFunc(time.Until(*giveUpAt.Load()), func() { held.lose(errNotRenewed) })
		defer giveUp.Stop()
		err := b.api.KeepLease(held.Context, b.core.Name, info, ttl/renewalsPerTTL, func(sent time.Time, err error) {
			if err == nil {
				renewed(sent)
				giveUp.Reset(time.Until(*giveUpAt.Load()))
			}
		})
		if err != nil {
			held.lose(err)
		}
	})
	return &Lease{id: info.ID, ctx: held, revoke: sync.OnceValue(func() error {
		lost := held.release()
		renewing.Wait()
		return cmp.Or(lost, b.revoke(info.ID, ttl))
	})}, nil
}

func (b *Bucket) grant(ctx context.Context, ttl time.Duration) (api.LeaseInfo, error) {
	if b.core.Info.Config.Mirror != nil { // Its writes go to the origin, which would not know the lease.
		return api.LeaseInfo{}, fmt.Errorf("bucket %s is a mirror: open its origin", b.core.Name)
	}
	return b.api.GrantLease(ctx, b.core.Name, ttl)
}

func (b *Bucket) revoke(id string, ttl time.Duration) error {
	// A lease does not expire during a failover, so even a short one gets the whole timeout.
	return failed("revoke lease "+id, b.api.Release(max(ttl, b.api.Timeout()), func(ctx context.Context) error {
		return b.persist(ctx, func() error {
			if _, err := b.api.RevokeLease(ctx, b.core.Name, id, ""); !natskv.LeaseEnded(err) {
				return err
			}
			return nil
		})
	}))
}

// ID returns the id that `cleat kv lease` and the header Cleat-Lease take.
func (l *Lease) ID() string { return l.id }

// Attach makes a written key end with the lease. A later write without it detaches the key.
func (l *Lease) Attach() PutOption { return optionFunc(func(s *settings) { s.lease = l.id }) }

// Context is canceled when the lease is found to have ended, or has not been renewed for three quarters of its TTL. The
// renewals then stop. After a loss, [context.Cause] matches [ErrLost].
func (l *Lease) Context() context.Context { return l.ctx }

// Revoke ends the lease and deletes its keys. It returns [ErrLost] if the lease was lost before. If it cannot reach the
// bucket, it fails and keeps trying in the background. Further calls return the same result.
func (l *Lease) Revoke() error { return l.revoke() }
