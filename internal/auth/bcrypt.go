package auth

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"
)

// A bcrypt comparison takes a CPU for about 100 ms, so a mass reconnect could starve the rest of the server (ADR 60).
// These semaphores bound the concurrent comparisons of the process. Servers have their own, so that clients cannot
// delay the cluster.
var (
	clientHashing = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
	routeHashing  = make(chan struct{}, 1)
)

// compareHash is a variable for tests.
var compareHash = bcrypt.CompareHashAndPassword

var errHashingBusy = fmt.Errorf("%w: too many passwords are waiting to be checked", ErrLate)

// rejectedMax is how many wrong secrets are remembered per hash. Clients that still send a replaced password then cost
// one comparison together.
const rejectedMax = 8

// hashedSecret is a configured bcrypt hash with the results of its comparisons. Presented secrets are remembered only as
// an HMAC under a random key.
type hashedSecret struct {
	hash, key []byte

	// turn admits one login at a time to the queue for clientHashing. The others can then reuse its result, and one
	// user's logins delay another user's by at most one comparison.
	turn chan struct{}

	mu       sync.Mutex
	accepted []byte
	rejected [][]byte // oldest first
}

// hashedSecrets holds a *hashedSecret for each configured hash that a login has used.
type hashedSecrets struct{ sync.Map }

func (all *hashedSecrets) of(hash string) *hashedSecret {
	s, ok := all.Load(hash)
	if !ok {
		s, _ = all.LoadOrStore(hash, &hashedSecret{hash: []byte(hash), key: []byte(rand.Text()), turn: make(chan struct{}, 1)})
	}
	return s.(*hashedSecret)
}

// inheritHashes keeps the results for the hashes that a reload has not changed.
func (a *Authenticator) inheritHashes(old *Authenticator) {
	keep := func(secret string) {
		if s, ok := old.hashes.Load(secret); ok {
			a.hashes.Store(secret, s)
		}
	}
	keep(a.opts.Token)
	keep(a.opts.Password)
	for _, u := range a.opts.Users {
		keep(u.Password)
	}
	for _, own := range a.listeners { // order: independent entries
		own.inheritHashes(old)
	}
}

// matches compares a presented secret with the hash. It fails if the login times out or disconnects while it waits.
func (s *hashedSecret) matches(presented string, r *Request) (bool, error) {
	mac := hmac.New(sha256.New, s.key)
	mac.Write([]byte(presented))
	digest := mac.Sum(nil)
	for _, semaphore := range []chan struct{}{s.turn, clientHashing} {
		if ok, known := s.recall(digest); known {
			return ok, nil
		}
		if !r.acquire(semaphore) {
			return false, errHashingBusy
		}
		defer func() { <-semaphore }()
	}
	ok := compareHash(s.hash, []byte(presented)) == nil
	s.remember(digest, ok)
	return ok, nil
}

func (s *hashedSecret) recall(digest []byte) (ok, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ok = hmac.Equal(s.accepted, digest)
	return ok, ok || slices.ContainsFunc(s.rejected, func(d []byte) bool { return hmac.Equal(d, digest) })
}

func (s *hashedSecret) remember(digest []byte, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ok {
		s.accepted = digest
	} else {
		s.rejected = append(s.rejected, digest)
		if len(s.rejected) > rejectedMax {
			s.rejected = s.rejected[1:]
		}
	}
}

// acquire takes a slot of the semaphore, unless the login ends first. A login that need not wait is not checked for a
// disconnect, because a script may send its commands and close its side of the connection immediately.
func (r *Request) acquire(semaphore chan struct{}) bool {
	select {
	case semaphore <- struct{}{}:
		return true
	default:
	}
	var timeout <-chan time.Time
	if !r.Deadline.IsZero() {
		timeout = time.After(time.Until(r.Deadline))
	}
	select {
	case semaphore <- struct{}{}:
	case <-timeout:
		return false
	}
	if r.Closed != nil && r.Closed() {
		<-semaphore
		return false
	}
	return true
}

// routeHashMatches compares a peer's password with a hash.
func routeHashMatches(hash, presented string) bool {
	routeHashing <- struct{}{}
	defer func() { <-routeHashing }()
	return compareHash([]byte(hash), []byte(presented)) == nil
}
