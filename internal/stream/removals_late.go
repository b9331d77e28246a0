package stream

import (
	"time"

	"github.com/cleatkv/cleat/internal/storage"
)

// An expired message counts against the limits until it is removed. A write in between can therefore displace a live message
// that would otherwise have stayed. A backup cannot predict that, so such removals are reported.

// lateCheckMax is the longest history in which a write looks for expired revisions. In a longer one it assumes some.
const lateCheckMax = 64

// expiresLate reports whether the stream may hold an expired message that is newer than a live one.
func (a *apply) expiresLate() bool {
	if at := a.s.deadline.Load(); at == 0 || at > a.stamp || a.set.Config.Mirror != nil {
		return false
	}
	if c := &a.set.Config; c.AllowMsgTTL && c.MaxAge > 0 { // An older message may be exempt from the max age.
		return true
	}
	_, at, ok := a.tx.NextExpiry()
	return ok && at <= a.stamp
}

// trimsLate reports whether p pushes a live revision out of a history that holds an expired one.
func (a *apply) trimsLate(p *publish) (late bool) {
	if n := a.set.Config.MaxMsgsPerSubject; n <= 1 || p.prior.Msgs < uint64(n) || !a.expiresLate() {
		return false
	}
	if p.prior.Msgs > lateCheckMax {
		return true
	}
	a.tx.SubjectSeqs(p.name, 0, func(seq uint64) bool {
		m, err := a.tx.Load(seq)
		if err != nil { // Commit fails.
			return false
		}
		if at := a.set.expiresAt(&m); at != 0 && at <= a.stamp {
			late = seq != p.prior.First
			return false
		}
		// No key's own TTL is below a second, so the revisions after a younger one can have expired only by age.
		return seq < p.prior.Last && (m.Time+int64(time.Second) <= a.stamp || m.Expires == storage.NeverExpires)
	})
	return late
}
