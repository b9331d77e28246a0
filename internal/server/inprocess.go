package server

import (
	"crypto/tls"
	"net"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// InProcess is a connection from the HTTP API. Between two HTTP requests it can be parked, which saves the next login.
// A parked connection counts against no connection limit, as if it had been closed.
type InProcess struct {
	*broker.Client
	conn    *conn
	opts    *Options      // at the login
	session *auth.Session // while it is parked
}

// ServeInProcess is Serve for a pipe from the HTTP API, which follows the rules of the client port. state describes the
// TLS connection of the HTTP request, or is nil. The caller keeps each large payload in memory that many times while it
// passes it on; see broker.Client.Relay.
func (s *Server) ServeInProcess(nc net.Conn, state *tls.ConnectionState, copies int) (*InProcess, error) {
	opts := s.options()
	if t := opts.TLS; t != nil && (state == nil || checkPinned(t, *state) != nil) {
		return nil, errPinned
	}
	c := s.newConn(nc, auth.Standard)
	c.listener, c.relayed = auth.ClientListener, true
	c.client.Relay(copies)
	s.runConn(c)
	return &InProcess{Client: c.client, conn: c, opts: opts}, nil
}

// Park reports whether the connection may be kept. If so, the caller must send nothing until Resume has succeeded, and
// otherwise close it. One that has written an ephemeral key is not kept, because that key must not outlive its request.
func (p *InProcess) Park() bool {
	c, s := p.conn, p.conn.srv
	c.mu.Lock()
	p.session = c.mu.session
	c.mu.Unlock()
	if p.session == nil || p.OwnsKeys() {
		return false
	}
	p.RelayedAll()
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.ending.Load() || !p.session.Suspend() { // Once its session is closed, forget may have run.
		return false
	}
	s.mu.parked[c] = true
	return true
}

// Resume reports whether a parked connection can stand for a new login with the same credentials. If not, the caller must
// close it, and log in to learn why.
func (p *InProcess) Resume() bool {
	c, s := p.conn, p.conn.srv
	if c.ending.Load() || s.options() != p.opts {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	full := p.opts.ConnectionsMax > 0 && s.counted() >= p.opts.ConnectionsMax
	if full || !p.session.Resume() {
		return false
	}
	delete(s.mu.parked, c)
	return true
}

// counted returns the number of connections that count against the server's limit. It requires s.mu.
func (s *Server) counted() int { return len(s.mu.conns) - len(s.mu.parked) }

// countedConnections lists those connections.
func (s *Server) countedConnections() (list []*conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.mu.conns { // order: the caller sorts
		if !s.mu.parked[c] {
			list = append(list, c)
		}
	}
	return list
}
