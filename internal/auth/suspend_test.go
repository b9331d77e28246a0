package auth

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSuspendedSessionResumesOnlyIfItsLoginIsStillValid(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*Sessions, *Authenticator)
		resumes   bool
	}{
		"idle":     {func(*Sessions, *Authenticator) { time.Sleep(59 * time.Minute) }, true},
		"expired":  {func(*Sessions, *Authenticator) { time.Sleep(61 * time.Minute) }, false},
		"reloaded": {(*Sessions).Reload, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			account, op, lookup := signedAccount(t, time.Now().Add(time.Hour).Unix())
			options := Options{Operator: &Operator{TrustedKeys: op, Account: lookup}}
			all := NewSessions(mustNew(t, options))
			s, err := all.OpenOutbound(account, new(recordingConn))
			if err != nil || !s.Suspend() {
				t.Fatalf("%s: the session is not suspended: %v", name, err)
			}
			defer s.Close()
			c.meanwhile(all, mustNew(t, options))
			if got := s.Resume(); got != c.resumes {
				t.Errorf("%s: resumed is %t, want %t", name, got, c.resumes)
			}
		})
	}
}
