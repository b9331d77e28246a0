package tenant

import "sync"

// pool divides a server-wide resource between accounts. Its capacity is 2*limit. A request is granted if it leaves at
// least as much free as the account then holds. So the first account can use up to limit, the second up to half of
// limit, and so on. Usage up to minimum is always granted.
type pool struct {
	limit, minimum int64

	mu    sync.Mutex // also guards Share.held
	total int64
	freed chan struct{} // closed when total shrinks; nil unless Share.Freed has been called since
}

// setBytes sets the most that one account can take from a pool of bytes.
func (p *pool) setBytes(limit int64) { p.limit, p.minimum = limit, min(limit/8, 4<<20) }

// Share is one account's use of a server-wide pool.
type Share struct {
	pool  *pool
	held  int64
	users map[string]int64 // the part of held that TakeFor has reserved
}

// Take reserves n units, and reports whether they were within the account's share.
func (s *Share) Take(n int64) bool {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	if !s.fits(n) {
		return false
	}
	s.held, s.pool.total = s.held+n, s.pool.total+n
	return true
}

// TakeFor is Take for one of the account's users, who must leave a sixteenth of its own usage free for the others.
func (s *Share) TakeFor(user string, n int64) bool {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	if s.held+n > s.pool.minimum && !s.fits(n+s.users[user]/16) {
		return false
	}
	if s.users == nil {
		s.users = make(map[string]int64)
	}
	s.users[user] += n
	s.held, s.pool.total = s.held+n, s.pool.total+n
	return true
}

// ReturnFor frees units that TakeFor has reserved.
func (s *Share) ReturnFor(user string, n int64) {
	s.Add(-n)
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	if left := s.users[user] - n; left > 0 {
		s.users[user] = left
	} else {
		delete(s.users, user)
	}
}

// Fits reports whether Take would succeed.
func (s *Share) Fits(n int64) bool {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	return s.fits(n)
}

// Add increases the account's usage by n without checking the limit. A negative n decreases it.
func (s *Share) Add(n int64) {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.held, s.pool.total = s.held+n, s.pool.total+n
	if n < 0 && s.pool.freed != nil {
		close(s.pool.freed)
		s.pool.freed = nil
	}
}

// Freed returns a channel that is closed when any account next returns units to the pool. A caller that wants to wait
// for its share calls Freed before Take.
func (s *Share) Freed() <-chan struct{} {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	if s.pool.freed == nil {
		s.pool.freed = make(chan struct{})
	}
	return s.pool.freed
}

// Held returns the account's usage.
func (s *Share) Held() int64 {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	return s.held
}

func (s *Share) fits(n int64) bool {
	p, want := s.pool, s.held+n
	return want <= p.minimum || want <= 2*p.limit-(p.total+n)
}
