package server

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/cleatkv/cleat/internal/auth"
)

// errReload tells that an option cannot be changed while the server runs.
var errReload = errors.New("server: this setting cannot be changed without a restart")

// Reload replaces the options. Connections keep going if their users still stand, with the rights
// they have now; the others are closed. What names the server or its listener cannot change.
func (s *Server) Reload(o Options) error {
	o, err := o.withDefaults()
	if err != nil {
		return err
	}
	old := s.options()
	o.ID = old.ID
	def(&o.Name, old.Name)
	switch {
	case o.Name != old.Name:
		return fmt.Errorf("%w: server_name", errReload)
	case o.Host != old.Host || o.Port != old.Port:
		return fmt.Errorf("%w: listen address", errReload)
	case o.Cluster != old.Cluster:
		return fmt.Errorf("%w: cluster name", errReload)
	}
	s.opts.Store(&o)
	s.mu.Lock()
	if s.mu.listener != nil {
		s.mu.ownURLs = reachable(&o, s.mu.listener.Addr().(*net.TCPAddr))
	}
	s.mu.Unlock()
	if o.Auth != old.Auth {
		s.sessions.Reload(o.Auth)
	}
	closeExcess(s.countedConnections(), o.ConnectionsMax)
	s.broadcastInfo()
	return nil
}

// RenewAccount revalidates the connections of an account that was updated or deleted, on all ports.
func (s *Server) RenewAccount(name string) { s.sessions.RenewAccount(name) }

// closeExcess closes the newest connections that exceed the server's limit.
func closeExcess(conns []*conn, limit int) {
	slices.SortFunc(conns, func(a, b *conn) int { return int(a.id) - int(b.id) })
	open := 0
	for _, c := range conns {
		if c.ending.Load() {
			continue
		}
		if open++; limit > 0 && open > limit {
			c.fail(errConnections, MaxConnectionsExceeded)
		}
	}
}

// Users returns the current authenticator.
func (s *Server) Users() *auth.Authenticator { return s.options().Auth }
