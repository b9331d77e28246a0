package stream

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// Clients up to 0.5, and later ones that cannot send lock requests, take a lock with ordinary writes to its key, its guard
// and its queue; see package natskv/lock. This file makes both kinds of contender exclude each other and share one order.

const (
	claimHeader = "Cleat-Lock" // on the value of a holder without a lease: its id and TTL

	fallbackQueueMax = 64

	// fallbackTurnLasts is how long a free lock is left to the fallback queue, whose waiters try within two seconds.
	fallbackTurnLasts = 3 * time.Second
	causeTurn         = "turn"
)

// fallbackWaiter is an entry of the queue key. It is ahead of the contenders with this ticket or a later one.
type fallbackWaiter struct {
	Hash   uint64 `json:"hash"`
	Ticket uint64 `json:"ticket"`
}

// lockGuard is the body of the guard key. Its TTL is 0 once the holder has released the lock.
type lockGuard struct {
	TTL    time.Duration `json:"ttl"`
	Leased bool          `json:"leased"`
}

func parseGuard(block, data []byte) (g lockGuard) {
	if len(data) == 0 || !header.IsMarker(block) || json.Unmarshal(data, &g) != nil || g.TTL < 0 {
		return lockGuard{}
	}
	return g
}

// claimTTL returns the TTL in claimHeader, or 0.
func claimTTL(block []byte) time.Duration {
	words := strings.Fields(string(header.Get(block, claimHeader)))
	if len(words) < 2 {
		return 0
	}
	ttl, _ := time.ParseDuration(words[1]) // A malformed claim is an ordinary value.
	return max(ttl, 0)
}

// claimsLock reports whether a value with this header is the value of a lock's holder.
func claimsLock(block []byte) bool { return header.Has(block, api.HeaderLease) || claimTTL(block) > 0 }

// refusesClaim reports whether a write would take a lock, or its guard, while a holder that the writer cannot
// see may be running.
func (t *LockTable) refusesClaim(p *publish) bool {
	if len(t.byKey) == 0 {
		return false
	}
	subj, guard := strings.CutSuffix(p.name, kv.LockGuardSuffix)
	switch l := t.byKey[subj]; {
	case l == nil:
		return false
	case guard:
		return l.Token != 0 && parseGuard(p.header, p.data).TTL > 0
	case !header.Has(p.header, header.ExpectedSubjectSeq): // It deposes the holder like any other overwrite.
		return false
	default:
		return (l.Token != 0 || l.Reason == api.LockReasonEpoch) && !header.IsMarker(p.header) && claimsLock(p.header)
	}
}

// fallbackHolder returns the obstacle that the lock's key and guard pose.
func (a *apply) fallbackHolder(l *lock, r *Result) (o obstacle, err error) {
	value, guard := newestIn(a.tx, l.subject), newestIn(a.tx, l.subject+kv.LockGuardSuffix)
	if l.Replaceable != value.Seq || a.s.locks.safe.Load() && !claimsLock(value.Header) { // Format 13 also marked data.
		l.Replaceable = 0
	}
	g, occupied := parseGuard(guard.Header, guard.Data), isValue(&value) && l.Replaceable == 0
	if guard.Seq == 0 { // A purge or a compaction may have removed the guard of a running holder.
		g = lockGuard{TTL: l.GuardTTL, Leased: true}
	}
	ttl, claimed := g.TTL, occupied && claimTTL(value.Header) > 0
	if claimed {
		ttl = max(ttl, claimTTL(value.Header))
	}
	cause := fmt.Sprint("guard ", guard.Seq, value.Seq)
	expired := g.Leased && value.Seq > guard.Seq && string(header.Get(value.Header, api.HeaderLeaseEnd)) == "expired"
	switch {
	case occupied && !claimsLock(value.Header):
		o.reason = api.LockReasonOccupied
	case occupied && !claimed: // The end of its lease deletes the key.
		o.reason = api.LockReasonHeld
	case ttl == 0:
	case expired, a.elapsed(l, cause):
		ttl = 0
		if claimed {
			l.Replaceable = value.Seq
		}
		if guard.Seq != 0 && g.TTL > 0 {
			err = a.emptyHelper(l.subject+kv.LockGuardSuffix, r)
		}
	case guard.Seq+value.Seq != 0 && a.now()-max(guard.Time, value.Time) > int64(ttl):
		o = obstacle{api.LockReasonAbandoned, cause, ttl}
	case claimed, guard.Seq > value.Seq:
		o = obstacle{api.LockReasonHeld, cause, ttl}
	default:
		o = obstacle{api.LockReasonDeposed, cause, ttl}
	}
	a.s.locks.setState(l, 0, l.Reason, min(ttl, api.LeaseTTLMax))
	if o.reason != "" && l.Cause == causeTurn && len(l.Fallback) > 0 {
		// The turn is used up, whoever took it. Otherwise a dead waiter would give one turn after another to newcomers.
		l.Fallback = append(l.Fallback[1:], fallbackWaiter{l.Fallback[0].Hash, l.Tickets})
	}
	return o, err
}

// readFallbackQueue updates l.Fallback from the queue key, and sorts it by ticket.
func (a *apply) readFallbackQueue(l *lock) {
	var names []string
	if m := newestIn(a.tx, l.subject+kv.LockQueueSuffix); len(m.Data) == 0 || isValue(&m) || json.Unmarshal(m.Data, &names) != nil {
		names = nil
	}
	known := l.Fallback
	l.Fallback = nil
	for _, name := range names[:min(len(names), fallbackQueueMax)] {
		w := fallbackWaiter{xxh3.HashString(name), l.Tickets}
		if i := slices.IndexFunc(known, func(k fallbackWaiter) bool { return k.Hash == w.Hash }); i >= 0 {
			w = known[i]
		}
		l.Fallback = append(l.Fallback, w)
	}
	slices.SortStableFunc(l.Fallback, func(a, b fallbackWaiter) int { return cmp.Compare(a.Ticket, b.Ticket) })
}

// fallbackTurn leaves a free lock to the fallback queue if one of its waiters arrived first. If none takes the lock, it
// empties that queue. Waiters that are alive then add themselves again.
func (a *apply) fallbackTurn(l *lock, r *Result) (obstacle, error) {
	switch c := l.first(); {
	case len(l.Fallback) == 0, c != nil && c.ticket < l.Fallback[0].Ticket:
		return obstacle{}, nil
	case a.elapsed(l, causeTurn):
		l.Fallback = nil
		return obstacle{}, a.emptyHelper(l.subject+kv.LockQueueSuffix, r)
	}
	return obstacle{api.LockReasonTurn, causeTurn, fallbackTurnLasts}, nil
}

// emptyHelper replaces a guard or a queue that dead contenders have left, so that it delays only one grant.
func (a *apply) emptyHelper(subj string, r *Result) error {
	p, stored := publish{name: subj, parsed: new(header.Parsed)}, Result{}
	p.header = a.closeHeader(header.AppendLine([]byte(header.Line), header.Operation, "DEL"), "")
	p.prior, _ = a.tx.Subject(subj)
	err := a.store(&p, &stored)
	r.Republish = append(r.Republish, stored.Republish...)
	return err
}
