package leaf

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/wire"
)

// acceptRetryDelay is the pause after a failed accept, which usually means that file descriptors ran out.
const acceptRetryDelay = 100 * time.Millisecond

func (s *Service) listen(l *Listen) error {
	listener, err := l.On()
	if err != nil {
		return fmt.Errorf("leaf: listen for leaf nodes: %w", err)
	}
	s.mu.Lock()
	s.mu.listener = listener
	s.mu.Unlock()
	// Tools read the port from this line, so it matches nats-server's.
	s.log().Info("Listening for leafnode connections on " + net.JoinHostPort(l.Host, strconv.Itoa(port(listener.Addr()))))
	s.running.Go(func() { s.acceptLoop(listener) })
	return nil
}

func (s *Service) acceptLoop(l net.Listener) {
	pool := preauth.NewPool("leaf node", preauth.Clients.Within(s.options().Broker.Budget.Logins), s.log())
	for {
		nc, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			s.log().Error("Failed to accept a leafnode connection", "error", err)
			if !loop.Sleep(s.ctx, acceptRetryDelay) {
				return
			}
			continue
		}
		ticket := pool.Admit(nc)
		c := s.newConn(nc, nil)
		c.sock, c.ticket = ticket.Meter(nc), ticket
		if !s.add(c) {
			nc.Close()
			ticket.Release()
			continue
		}
		s.running.Go(c.serveInbound)
	}
}

// Addr returns the listener's address, or nil if there is no listener.
func (s *Service) Addr() net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.listener == nil {
		return nil
	}
	return s.mu.listener.Addr()
}

func port(a net.Addr) int {
	if t, ok := a.(*net.TCPAddr); ok {
		return t.Port
	}
	return 0
}

// OwnURLs returns the addresses, as host:port, that this server advertises to leaf nodes.
func (s *Service) OwnURLs() []string {
	l, addr := s.options().Listen, s.Addr()
	if l == nil || l.NoAdvertise || addr == nil {
		return nil
	}
	number := strconv.Itoa(port(addr))
	switch {
	case l.Advertise != "":
		if _, _, err := net.SplitHostPort(l.Advertise); err == nil {
			return []string{l.Advertise}
		}
		return []string{net.JoinHostPort(l.Advertise, number)}
	case l.Host != "" && !net.ParseIP(l.Host).IsUnspecified():
		return []string{net.JoinHostPort(l.Host, number)}
	}
	var urls []string
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if ip, ok := a.(*net.IPNet); ok && ip.IP.IsGlobalUnicast() {
			urls = append(urls, net.JoinHostPort(ip.IP.String(), number))
		}
	}
	return urls
}

// SetPeerURLs records the leaf addresses that the cluster's other servers advertise (their OwnURLs). If the list has
// changed, it notifies the connected leaf nodes.
func (s *Service) SetPeerURLs(urls []string) {
	s.mu.Lock()
	same := slices.Equal(s.mu.peerURLs, urls)
	s.mu.peerURLs = slices.Clone(urls)
	s.mu.Unlock()
	if same {
		return
	}
	for _, c := range s.established() {
		if c.inbound() {
			c.sendNow(string(c.infoLine(&wire.LeafInfoJSON{RemoteAccount: c.client.Account().Name()})))
		}
	}
}

// clusterURLs returns the advertised addresses of all servers in the cluster.
func (s *Service) clusterURLs() []string {
	own := s.OwnURLs()
	if own == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Concat(own, s.mu.peerURLs)
}
