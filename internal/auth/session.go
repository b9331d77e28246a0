package auth

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

// Reasons to refuse or evict a connection whose credentials were valid. The texts match nats-server's.
var (
	ErrExpired            = errors.New("User Authentication Expired")
	ErrTooManyConnections = errors.New("maximum account active connections exceeded")
)

// Conn is a connection that holds a session. Its methods are called one at a time, from any goroutine. They must not
// block or call the session.
type Conn interface {
	// Authorize gives the connection its account, permissions and limits: first during Open, then after each
	// revalidation. The account never changes.
	Authorize(Identity)
	// Evict closes the connection because its session is no longer valid.
	Evict(reason error)
}

// Sessions authenticates the connections of all client, WebSocket, console and leaf ports of a server and keeps them
// valid. It enforces expiry, revocation, configuration reloads and the accounts' connection limits, so that a port
// cannot omit one of these checks.
type Sessions struct {
	mu         sync.Mutex
	auth       *Authenticator
	generation uint64 // increases whenever sessions must be revalidated
	opened     uint64
	pools      map[pool]map[*Session]struct{}
	former     formerPermissions
}

// pool is a set of sessions that count against one connection limit.
type pool struct {
	account string
	class   class
}

type class uint8

const (
	clients class = iota
	inboundLeaves
	outboundLeaves
)

// limit returns the pool's connection limit: 0 for unlimited, or the constant Nothing if no connection is allowed.
func (p pool) limit(l Limits) int {
	if p.class == clients {
		return l.Connections
	}
	return l.LeafNodes
}

// Session is the authenticated state of one connection.
type Session struct {
	all     *Sessions
	conn    Conn
	pool    pool
	number  uint64 // position in the order of opening
	peerKey string // see Request.PeerKey

	suspension suspension

	mu         sync.Mutex // held during calls to conn
	identity   Identity
	generation uint64 // the Sessions.generation at which identity was computed
	expiry     *time.Timer
	closed     bool
}

// NewSessions returns an empty registry that authenticates with a.
func NewSessions(a *Authenticator) *Sessions {
	return &Sessions{auth: a, pools: make(map[pool]map[*Session]struct{}), former: make(formerPermissions)}
}

func (all *Sessions) current() (*Authenticator, uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.auth, all.generation
}

// Open authenticates an inbound connection and registers it. The caller must close the session. If Open fails, the
// returned identity holds whatever is known about the connection, for reporting only.
func (all *Sessions) Open(r *Request, c Conn) (*Session, Identity, error) {
	a, generation := all.current()
	id, err := a.Authenticate(r)
	if err != nil {
		return nil, id, err
	}
	s := &Session{conn: c, pool: pool{id.Account, clients}, peerKey: r.PeerKey, identity: id, generation: generation}
	if r.Type == LeafNode {
		s.pool.class = inboundLeaves
	}
	s, err = all.register(s)
	return s, id, err
}

// OpenOutbound registers a connection that this server opens on behalf of an account. The caller must close the
// session.
func (all *Sessions) OpenOutbound(account string, c Conn) (*Session, error) {
	a, generation := all.current()
	id, err := a.localAccount(account)
	if err != nil {
		return nil, err
	}
	return all.register(&Session{conn: c, pool: pool{account, outboundLeaves}, identity: id, generation: generation})
}

// register checks the connection limit and adds the session in one step, so that concurrent logins cannot exceed it.
func (all *Sessions) register(s *Session) (*Session, error) {
	id, generation := s.identity, s.generation
	all.mu.Lock()
	members := all.pools[s.pool]
	if limit := s.pool.limit(id.Limits); limit != 0 && s.rivals(members) >= limit {
		all.mu.Unlock()
		return nil, ErrTooManyConnections
	}
	all.opened++
	s.all, s.number, s.suspension = all, all.opened, newSuspension(s.pool, &id, generation)
	all.add(s)
	missed := all.generation != generation
	id.Former = all.former[userKey{id.Account, id.User}]
	all.mu.Unlock()

	s.update(generation, id, nil)
	if missed { // A revalidation ran during authentication and did not see this session.
		s.revalidate()
	}
	return s, nil
}

// rivals returns how many sessions in members count against the connection limit when s connects. Earlier connections
// from the same remote server do not count, because s replaces them.
func (s *Session) rivals(members map[*Session]struct{}) int {
	n := len(members)
	if s.peerKey != "" {
		for other := range members { // order: only counted
			if other.peerKey == s.peerKey {
				n--
			}
		}
	}
	return n
}

// Reload replaces the authenticator and revalidates all sessions.
func (all *Sessions) Reload(a *Authenticator) {
	all.mu.Lock()
	a.inheritHashes(all.auth)
	all.former.noteReload(all.auth, a)
	all.auth = a
	all.mu.Unlock()
	all.revalidate(func(pool) bool { return true })
}

// RenewAccount revalidates the sessions of an account that was updated or deleted.
func (all *Sessions) RenewAccount(name string) {
	all.revalidate(func(p pool) bool { return p.account == name })
}

func (all *Sessions) revalidate(selected func(pool) bool) {
	var lists [][]*Session
	all.mu.Lock()
	all.generation++
	for p, members := range all.pools { // order: independent pools
		if selected(p) {
			lists = append(lists, slices.Collect(maps.Keys(members)))
		}
	}
	all.mu.Unlock()
	for _, list := range lists {
		// If a limit was lowered, the oldest connections stay.
		slices.SortFunc(list, func(a, b *Session) int { return cmp.Compare(a.number, b.number) })
		kept := 0
		for _, s := range list {
			id, ok := s.revalidate()
			if !ok {
				continue
			}
			if limit := s.pool.limit(id.Limits); limit != 0 && kept >= limit {
				s.evict(ErrTooManyConnections)
				continue
			}
			kept++
		}
	}
}

// revalidate checks the session against the current authenticator. It holds no lock during the check, because looking
// up the account may reveal that the account was updated, which starts another revalidation.
func (s *Session) revalidate() (id Identity, valid bool) {
	a, generation := s.all.current()
	s.mu.Lock()
	old := s.identity
	s.mu.Unlock()
	id, ok := a.Renew(old)
	if !ok || id.Account != old.Account {
		return id, s.update(generation, id, a.Ended(old))
	}
	id.Former = s.all.noteChange(old, id)
	return id, s.update(generation, id, nil)
}

// noteChange records a change of a session's permissions, and returns its Identity.Former.
func (all *Sessions) noteChange(old, id Identity) []*Permissions {
	u := userKey{id.Account, id.User}
	all.mu.Lock()
	defer all.mu.Unlock()
	all.former.note(u, old.Permissions, id.Permissions)
	return all.former[u]
}

// update applies the result of a revalidation, unless the result of a newer one has been applied already. It reports
// whether the session is still open.
func (s *Session) update(generation uint64, id Identity, invalid error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed || generation < s.generation:
	case invalid != nil:
		s.evictLocked(invalid)
	default:
		s.identity, s.generation = id, generation
		s.stopExpiry()
		if !id.Expires.IsZero() {
			s.expiry = time.AfterFunc(time.Until(id.Expires), func() { s.evict(ErrExpired) })
		}
		s.conn.Authorize(id)
	}
	return !s.closed
}

func (s *Session) stopExpiry() {
	if s.expiry != nil {
		s.expiry.Stop()
	}
}

func (s *Session) evict(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.evictLocked(reason)
}

func (s *Session) evictLocked(reason error) {
	if !s.closed {
		s.closed = true
		s.stopExpiry()
		s.conn.Evict(reason)
	}
}

// Close releases the session. It does nothing on a nil session.
func (s *Session) Close() {
	if s == nil {
		return
	}
	s.mu.Lock()
	s.closed = true
	s.stopExpiry()
	s.mu.Unlock()

	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.suspension.suspended = false
	s.all.remove(s)
}

// add and remove require all.mu.
func (all *Sessions) add(s *Session) {
	if all.pools[s.pool] == nil {
		all.pools[s.pool] = make(map[*Session]struct{})
	}
	all.pools[s.pool][s] = struct{}{}
}

func (all *Sessions) remove(s *Session) {
	members := all.pools[s.pool]
	delete(members, s)
	if len(members) == 0 {
		delete(all.pools, s.pool)
	}
}
