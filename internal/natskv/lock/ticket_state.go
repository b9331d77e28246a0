package lock

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// ticketState is what a ticket knows from the server's replies. It only advances, from waiting to held to lost, in
// whatever order they arrive.
type ticketState struct {
	api.LockStatus
	waitedIn string    // the epoch in which the ticket last waited for a holder
	renewed  time.Time // when the last confirmed acquire or renewal was sent
	granted  time.Time // when the ticket learned that it holds the lock
	failure  error     // of the last renewal
}

// report is the server's report on a ticket.
type report struct {
	api.LockStatus
	epoch    string
	sent     time.Time // when its request was sent; zero unless that renews the lease
	received time.Time
}

// after returns the state that follows a reply.
func (s ticketState) after(r report) ticketState {
	switch {
	case s.State == api.LockLost, r.State == api.LockLost, s.replacedBy(r):
		s.State = api.LockLost
		return s
	case s.State != api.LockHeld:
		r.HolderTTL = max(r.HolderTTL, s.HolderTTL)
		s.LockStatus = r.LockStatus
		if r.State == api.LockHeld {
			s.granted = r.received
		}
		if r.State == api.LockWaiting && r.Reason != api.LockReasonEpoch {
			s.waitedIn = r.epoch
		}
	case r.State != api.LockHeld && r.sent.After(s.granted):
		// The grant can overtake the reply to an earlier request. A later request finds the holder waiting only if the
		// bucket has gone back in time, so it confirms nothing.
		return s
	}
	if !r.sent.IsZero() {
		s.renewed, s.failure = later(s.renewed, r.sent), nil
	}
	return s
}

// replacedBy reports whether a reply concerns another lease or hold of the same id, which a delayed acquire can create.
// The server may have served another holder in between.
func (s ticketState) replacedBy(r report) bool {
	return s.Lease != "" && r.Lease != s.Lease || s.Token != 0 && r.Token != 0 && r.Token != s.Token
}
