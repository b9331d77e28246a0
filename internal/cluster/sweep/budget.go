package sweep

import "time"

const day = 24 * time.Hour

// Beyond one rewrite a day of each bucket, the sweeps of any 24 hours write at most refillPerDay + savingsMax + overdraft.
// That leaves 2 GiB of the promised 10 for the costs that are known only afterwards, and for those of the purges themselves.
const (
	refillPerDay = 5 << 30

	// The balance grows to burst, and beyond that only for a bucket that waits for it. Steady purges then write at an even rate.
	burst      = 32 << 20
	savingsMax = 1 << 30

	// overdraft is reserved for the sweeps that must not wait: a bucket's first in a day, and those of deleted data.
	overdraft = 2 << 30

	// debtMax bounds the delay that one sweep can cause by costing far more than expected.
	debtMax = overdraft + 512<<20
)

// Speedup divides all times of sweeps, for simulations. Values below 2 have no effect.
type Speedup int

func (s Speedup) of(d time.Duration) time.Duration { return d / time.Duration(max(1, s)) }

// budget is a token bucket of bytes.
type budget struct {
	balance int64
	at      time.Time // of the last refill
}

// refill adds the bytes that have accrued. goal is the largest balance that a sweep waits for.
func (b *budget) refill(now time.Time, goal int64, speed Speedup) {
	accrued := int64(refillPerDay * min(1, max(0, float64(now.Sub(b.at))/float64(speed.of(day)))))
	b.balance, b.at = max(b.balance, min(b.balance+accrued, max(burst, goal))), now
}

// add changes the balance by a refund, or by a cost if bytes is negative.
func (b *budget) add(bytes int64) { b.balance = min(max(b.balance+bytes, -debtMax), savingsMax) }

// A server rests for restTime after it has started sweeps, but may start them restBurst times without a rest.
const (
	restTime  = 4 * time.Minute
	restBurst = 3
)

// rests limits how often sweeps start, so that many share the fixed cost of the log.
type rests struct{ until time.Time } // if all of them were taken

func (r *rests) over(now time.Time, speed Speedup) bool {
	return !now.Before(r.until.Add(-speed.of((restBurst - 1) * restTime)))
}

// take adds a rest, unless the limit is reached.
func (r *rests) take(now time.Time, speed Speedup) {
	if r.until.Before(now) {
		r.until = now
	}
	if r.over(now, speed) {
		r.until = r.until.Add(speed.of(restTime))
	}
}
