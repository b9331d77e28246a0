package quota

import (
	"math"

	"github.com/cleatkv/cleat/internal/api"
)

// Unacknowledged deliveries have an allowance of the same size as the auxiliary state. It is a separate one, so that a
// consumer that stops acknowledging cannot make the account's writes fail.
const (
	// DeliveryBytes is what one unacknowledged delivery counts as. It covers the record on disk, whose key includes the
	// consumer's name, and the indexes in memory.
	DeliveryBytes = 512

	// DeliveriesTier is the key in Tiers under which a count reports the account's unacknowledged deliveries, in bytes.
	DeliveriesTier = -2

	// A restore may exceed the allowance by 1/restoreGraceShare. An account can end up slightly above its allowance, and
	// its backups must still fit.
	restoreGraceShare = 8
)

// DeliveriesLeft returns how many more deliveries may be unacknowledged. It is negative if the account exceeds its
// allowance, and 0 until the usage has been counted. limited is false if there is no allowance.
func (a *Account) DeliveriesLeft(storage api.StorageKind) (left int, limited bool) {
	if !a.Limited() {
		return 0, false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	p, limit := a.pool(poolKey{DeliveriesTier, storage}), a.auxiliaryLimit(storage)
	if limit < 0 || a.uncounted.Load() {
		return 0, limit >= 0
	}
	return int(min((limit-p.base-p.written-p.inFlight)/DeliveryBytes, math.MaxInt32/2)), true
}

// AddDeliveries records that the number of unacknowledged deliveries has changed by n on this server.
func (a *Account) AddDeliveries(storage api.StorageKind, n int) {
	if !a.Limited() {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pool(poolKey{DeliveriesTier, storage}).written += int64(n) * DeliveryBytes
	a.wrote.Store(true)
	a.stale.Store(true)
}

// ChargeRestoredDeliveries reserves room for n unacknowledged deliveries from a backup. If ok is true, the caller must
// settle the charge.
func (a *Account) ChargeRestoredDeliveries(storage api.StorageKind, n int) (c Charge, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	p, limit := a.pool(poolKey{DeliveriesTier, storage}), a.auxiliaryLimit(storage)
	c = Charge{account: a, pool: p, copies: 1, bytes: int64(n) * DeliveryBytes, limit: limit}
	if limit >= 0 && p.base+p.written+p.inFlight+c.bytes-limit/restoreGraceShare > limit {
		return Charge{}, false
	}
	p.inFlight += c.bytes
	return c, true
}
