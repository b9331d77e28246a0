package auth

import "time"

// suspension is what Resume checks. Sessions.mu guards suspended, and the other fields are constant.
type suspension struct {
	suspended bool

	reusable   bool   // no callout service has decided the login
	generation uint64 // at which the login was decided
	limit      int
	expires    time.Time
}

func newSuspension(p pool, id *Identity, generation uint64) suspension {
	return suspension{reusable: id.proof.kind != byCallout, generation: generation, limit: p.limit(id.Limits), expires: id.Expires}
}

// Suspend takes the session of an idle connection out of its account's count, and reports whether Resume may follow. The
// connection must send nothing meanwhile, because a suspended session is not revalidated.
func (s *Session) Suspend() bool {
	all := s.all
	all.mu.Lock()
	defer all.mu.Unlock()
	if _, open := all.pools[s.pool][s]; !open || !s.suspension.reusable {
		return false
	}
	all.remove(s)
	s.suspension.suspended = true
	return true
}

// Resume ends a suspension, but only if a new login with the same credentials is certain to have the same result: nothing
// was reloaded, revoked or updated since the login, it has not expired, and the account has room.
func (s *Session) Resume() bool {
	all, was := s.all, &s.suspension
	all.mu.Lock()
	defer all.mu.Unlock()
	expired := !was.expires.IsZero() && !time.Now().Before(was.expires)
	full := was.limit != 0 && len(all.pools[s.pool]) >= was.limit
	if !was.suspended || was.generation != all.generation {
		return false
	}
	if expired || full {
		return false
	}
	was.suspended = false
	all.add(s)
	return true
}
