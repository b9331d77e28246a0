package auth

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const comparisonTime = 100 * time.Millisecond

// withSlowHashing runs a test on a fake clock, with one CPU for hashing and the given number of users. User N has the
// name and password uN.
func withSlowHashing(t *testing.T, users int, test func(t *testing.T, o Options, comparisons *atomic.Int64)) {
	compare, semaphore := compareHash, clientHashing
	defer func() { compareHash, clientHashing = compare, semaphore }()
	var o Options
	for i := range users {
		name := fmt.Sprint("u", i)
		o.Users = append(o.Users, User{Name: name, Password: hash(t, name)})
	}
	synctest.Test(t, func(t *testing.T) {
		var comparisons atomic.Int64
		clientHashing = make(chan struct{}, 1)
		compareHash = func(hash, presented []byte) error {
			comparisons.Add(1)
			time.Sleep(comparisonTime)
			return compare(hash, presented)
		}
		test(t, o, &comparisons)
	})
}

func TestReconnectStormHashesEachPasswordOnce(t *testing.T) {
	withSlowHashing(t, 3, func(t *testing.T, o Options, comparisons *atomic.Int64) {
		a, start := mustNew(t, o), time.Now()
		var logins sync.WaitGroup
		for i := range 300 {
			r := Request{User: fmt.Sprint("u", i%3), Pass: fmt.Sprint("u", i%2), Deadline: start.Add(2 * time.Second)}
			logins.Go(func() {
				if _, err := a.Authenticate(&r); (err == nil) != (r.User == r.Pass) || errors.Is(err, ErrLate) {
					t.Errorf("user %s with password %s: %v", r.User, r.Pass, err)
				}
			})
		}
		logins.Wait()
		if n, took := comparisons.Load(), time.Since(start); n != 6 || took != 6*comparisonTime {
			t.Errorf("%d comparisons in %s, want 6 in sequence", n, took)
		}
	})
}

func TestEndedLoginsAreNotHashed(t *testing.T) {
	withSlowHashing(t, 2, func(t *testing.T, o Options, comparisons *atomic.Int64) {
		a := mustNew(t, o)
		go check(t, a, Request{User: "u0", Pass: "u0"}, "u0")
		synctest.Wait()
		for _, r := range []Request{{Deadline: time.Now().Add(comparisonTime / 2)}, {Closed: func() bool { return true }}} {
			r.User, r.Pass = "u1", "u1"
			if _, err := a.Authenticate(&r); !errors.Is(err, ErrLate) { // Clients stop reconnecting after a violation.
				t.Errorf("got %v, want a timeout", err)
			}
		}
		if n := comparisons.Load(); n != 1 {
			t.Errorf("%d comparisons, want 1", n)
		}
		check(t, a, Request{User: "u1", Pass: "u1"}, "u1")
	})
}

func TestWrongPasswordsDoNotDelayOtherUsers(t *testing.T) {
	withSlowHashing(t, 2, func(t *testing.T, o Options, _ *atomic.Int64) {
		a := mustNew(t, o)
		var logins sync.WaitGroup
		for i := range 20 {
			logins.Go(func() { check(t, a, Request{User: "u0", Pass: fmt.Sprint(i)}, "") })
		}
		synctest.Wait()
		check(t, a, Request{User: "u1", Pass: "u1", Deadline: time.Now().Add(2 * comparisonTime)}, "u1")
		logins.Wait()
	})
}

func TestReloadForgetsOnlyChangedPasswords(t *testing.T) {
	withSlowHashing(t, 2, func(t *testing.T, o Options, comparisons *atomic.Int64) {
		old := mustNew(t, o)
		check(t, old, Request{User: "u0", Pass: "u0"}, "u0")
		check(t, old, Request{User: "u1", Pass: "u1"}, "u1")
		check(t, old, Request{User: "u1", Pass: "new"}, "")
		a := mustNew(t, Options{Users: []User{o.Users[0], {Name: "u1", Password: hash(t, "new")}}})
		NewSessions(old).Reload(a)
		check(t, a, Request{User: "u0", Pass: "u0"}, "u0")
		if comparisons.Load() != 3 {
			t.Error("an unchanged password was hashed again")
		}
		check(t, a, Request{User: "u1", Pass: "u1"}, "")
		check(t, a, Request{User: "u1", Pass: "new"}, "u1")
	})
}
