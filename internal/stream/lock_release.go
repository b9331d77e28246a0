package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/subject"
)

// Release is the command that removes a contender from a lock, if it is there. See api.LockReleaseRequest.
type Release struct {
	Subject, ID string
	Writer      string
	Abandon     string

	// Only KindSafeRelease has these.
	Token        uint64
	Final, Force bool
	Scope        subject.Scope // with Force, the keys that the sender may write
}

// Encode returns the command: KindSafeRelease if safe is set, and otherwise KindLockRelease.
func (q *Release) Encode(safe bool) []byte {
	if !safe {
		return EncodeLeases(KindLockRelease, q.Subject, q.ID, q.Writer, q.Abandon)
	}
	b := EncodeLeases(KindSafeRelease, q.Subject, q.ID, q.Writer, q.Abandon, string(q.Scope))
	return append(binary.AppendUvarint(b, q.Token), flagByte(q.Final), flagByte(q.Force))
}

func (a *apply) releaseCommand(kind Kind, body []byte, r *Result) error {
	d := fields.Reader{B: body}
	q := Release{Subject: string(d.Bytes()), ID: string(d.Bytes()), Writer: string(d.Bytes()), Abandon: string(d.Bytes())}
	if kind == KindSafeRelease {
		q.Scope, q.Token, q.Final, q.Force = subject.Scope(d.Bytes()), d.Uvarint(), d.Byte() != 0, d.Byte() != 0
	}
	if d.Bad || len(d.B) > 0 {
		return errCommand
	}
	r.Err = a.beginLeaseCommand()
	switch {
	case r.Err != nil:
		return nil
	case q.Force:
		return a.forceRelease(&q, r)
	}
	return a.release(&q, r)
}

func (a *apply) release(q *Release, r *Result) error {
	status := api.LockStatus{State: api.LockReleased}
	if q.Final {
		a.retireID(q.Subject, q.ID)
		status.Reason = api.LockReasonFinal
	}
	a.reportLock(r, status)
	l, c := a.s.locks.find(q.Subject, q.ID)
	if planted.StaleRelease.On() && l != nil && c == nil {
		c = l.first()
	}
	switch {
	case c == nil:
	case q.Token != 0 && (q.Token != l.Token || !l.granted(c)):
	case q.Abandon != "" && (q.Abandon != c.Lease || c.repeated && l.granted(c)):
	default:
		return a.dismiss(l, c, &Revocation{Writer: q.Writer}, r)
	}
	return nil
}

// forceRelease removes the holder of a token. That deletes every key on its lease, so the sender must be allowed to write
// them all.
func (a *apply) forceRelease(q *Release, r *Result) error {
	l := a.s.locks.byKey[q.Subject]
	if l == nil || l.Token == 0 || l.Token != q.Token {
		r.Err = api.ErrLockToken.With(q.Token)
		return nil
	}
	if e := a.leaseTable().byID[l.first().Lease]; e != nil && !e.Timer && !e.revocableBy(q.Scope) {
		r.Err = api.ErrLeaseRevokeDenied
		return nil
	}
	a.reportLock(r, api.LockStatus{State: api.LockReleased})
	l.Run = lockRun{} // The marker records an operator's action, so it stays like that of a delete.
	return a.dismiss(l, l.first(), &Revocation{Writer: q.Writer, Message: "forced release"}, r)
}

// dismiss removes a contender and ends its lease, which deletes the key of a holder. by is as for endLease.
func (a *apply) dismiss(l *lock, c *contender, by *Revocation, r *Result) error {
	a.s.locks.leave(a.tx, l, c)
	if e := a.leaseTable().byID[c.Lease]; e != nil {
		return a.endLease(e, by, r)
	}
	return nil
}

// lockLeaseEnded is called after the lease of a contender or a timer has ended. A holder whose lease was revoked does not
// know that yet, so it stays, and settleLocks deposes it.
func (a *apply) lockLeaseEnded(e *leaseEntry, expired bool) {
	t := &a.s.locks
	switch l, c := t.find(e.lock, e.contender); {
	case c == nil:
	case !l.granted(c):
		t.leave(a.tx, l, c)
	case expired && (t.safe.Load() || l.Reason == api.LockReasonHeld):
		t.leave(a.tx, l, c)
		t.countExpiry(a.tx)
	case t.safe.Load():
		// The leader keeps deadlines by lease id, so a timer with the same id ends when the lease would have.
		a.leaseTable().drop(a.tx, l.Timer)
		a.startTimer(l, e.Lease, causeDeposed)
	}
	t.touch(e.lock)
}
