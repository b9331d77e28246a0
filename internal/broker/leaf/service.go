package leaf

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/broker"
)

// Service manages the leaf connections of a server.
type Service struct {
	opts    atomic.Pointer[Options] // replaced by Reload
	running sync.WaitGroup
	ctx     context.Context // canceled by Close
	stop    context.CancelFunc

	suspended atomic.Bool // see SetSuspended

	mu struct {
		sync.Mutex
		listener     net.Listener
		conns        map[uint64]*conn
		dialers      map[string]*dialer // by Remote.key
		closed       map[string]Totals  // of closed connections, by account
		loopSubjects map[string]string  // by account
		peerURLs     []string           // leaf listeners of the other servers in the cluster
	}
}

// New returns a service that is not started.
func New(o Options) *Service {
	s := &Service{}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.mu.conns = make(map[uint64]*conn)
	s.mu.dialers = make(map[string]*dialer)
	s.mu.closed = make(map[string]Totals)
	s.mu.loopSubjects = make(map[string]string)
	s.opts.Store(o.withDefaults())
	return s
}

func (s *Service) options() *Options { return s.opts.Load() }

// Start opens the listener and begins to dial the remotes.
func (s *Service) Start() error {
	o := s.options()
	if o.Listen != nil {
		if err := s.listen(o.Listen); err != nil {
			return err
		}
	}
	s.setRemotes(o.Remotes)
	return nil
}

// Reload replaces the options. It keeps the listener and all connections whose settings are unchanged. Credentials are
// revalidated by auth.Sessions.
func (s *Service) Reload(o Options) {
	next := o.withDefaults()
	old := s.opts.Swap(next)
	s.setRemotes(next.Remotes)
	for _, c := range s.established() {
		if account := c.client.Account().Name(); old.APISharing[account] != next.APISharing[account] {
			c.close("Configuration Changed")
		}
	}
}

// Forwards reports whether the account's JetStream requests cross leaf connections even if they name no domain.
func (s *Service) Forwards(account string) bool { return s.options().APISharing[account] == APIForward }

// Close closes all connections and waits for their goroutines.
func (s *Service) Close() error {
	s.stop()
	s.mu.Lock()
	if s.mu.listener != nil {
		s.mu.listener.Close()
	}
	s.mu.Unlock()
	for _, c := range s.connections() {
		c.close("Server Shutdown")
	}
	s.running.Wait()
	return nil
}

// SetSuspended closes all connections and prevents new ones, until it is called with false.
func (s *Service) SetSuspended(suspended bool) {
	was := s.suspended.Swap(suspended)
	if suspended && !was {
		for _, c := range s.connections() {
			c.close("Server Not A Member")
		}
	}
}

// add registers a connection. It returns false if the service is closing or suspended.
func (s *Service) add(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil || s.suspended.Load() {
		return false
	}
	s.mu.conns[c.id] = c
	return true
}

// remove unregisters a closed connection and adds its traffic counts to its account's totals.
func (s *Service) remove(c *conn, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.conns, c.id)
	addTotals(s.mu.closed, c, reason)
}

// connections returns all connections, oldest first.
func (s *Service) connections() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.mu.conns), func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
}

// established returns the connections that have completed their handshake, oldest first.
func (s *Service) established() []*conn {
	return slices.DeleteFunc(s.connections(), func(c *conn) bool { return !c.established.Load() })
}

// loopSubject returns the unique subject that this server announces on each connection of an account. If that interest
// comes back, the connections form a loop.
func (s *Service) loopSubject(account string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	subj := s.mu.loopSubjects[account]
	if subj == "" {
		subj = loopPrefix + rand.Text()
		s.mu.loopSubjects[account] = subj
	}
	return subj
}

// account returns the named account, or the global account for an empty name.
func (s *Service) account(name string) *broker.Account {
	return s.options().Broker.Account(cmp.Or(name, broker.GlobalAccount))
}

func (s *Service) log() *slog.Logger { return s.options().Logger }
