package node

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"runtime"

	"github.com/cleatkv/cleat/internal/auth/revocation"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/server"
	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// certificates are those that this server shows and trusts, in all the places that have any, from one reading of the
// files. When the configuration is read again the next ones take their place as a whole: connections that begin from then
// on have them, those that are there stay as they are.
type certificates struct {
	clients   *server.TLS // nil: plain connections; so for the others
	webSocket *tls.Config
	monitor   *tls.Config
	peers     *tls.Config
	resolver  *tls.Config // to ask the account server
	leafNodes *tls.Config

	leafRemotes map[string]*tls.Config // by the name of the remote in the configuration

	routeFault error // why no route can use peers, or nil

	stapler *revocation.Stapler
}

// loadCertificates reads those of a configuration. The caller closes them. revoked is called if one of them is revoked later.
func loadCertificates(c *config.Config, log *slog.Logger, revoked func(error)) (*certificates, error) {
	all := &certificates{stapler: revocation.NewStapler(revocation.StaplerOptions{
		Mode: revocation.Mode(c.OCSP.Mode), Responders: c.OCSP.URLs, Logger: log, Revoked: revoked,
	})}
	for _, place := range []struct {
		name string
		tls  *config.TLS
		load func(*config.TLS) error
	}{
		{"tls", c.TLS, func(t *config.TLS) (err error) {
			all.clients, err = all.front(t, c.AllowNonTLS, log)
			if err == nil {
				// Who may look need not be who may connect.
				all.monitor = all.clients.Config.Clone()
				all.monitor.ClientAuth, all.monitor.VerifyConnection = tls.NoClientCert, nil
			}
			return err
		}},
		{"websocket tls", c.WebSocket.TLS, func(t *config.TLS) (err error) {
			all.webSocket, err = all.listener(t, log)
			return err
		}},
		{"cluster tls", c.Cluster.TLS, func(t *config.TLS) (err error) {
			if all.peers, err = all.both(t, revocation.Mode(c.OCSP.Mode), log); err == nil {
				newRouteLogin(&c.Cluster).checkInbound(all.peers, log)
			}
			return err
		}},
		{"resolver_tls", resolverTLS(c), func(t *config.TLS) (err error) {
			if all.resolver, err = t.ClientConfig(); err == nil {
				checkStatus(all.resolver, t, log)
			}
			return err
		}},
		{"leafnodes tls", c.LeafNodes.TLS, func(t *config.TLS) (err error) {
			all.leafNodes, err = all.listener(t, log)
			return err
		}},
	} {
		if place.tls == nil {
			continue
		}
		if err := place.load(place.tls); err != nil {
			all.stapler.Close()
			return nil, fmt.Errorf("%s: %w", place.name, err)
		}
	}
	all.paceHandshakes()
	all.routeFault = c.RouteCertificateError()
	all.leafRemotes = make(map[string]*tls.Config)
	for _, r := range c.LeafNodes.Remotes {
		if r.TLS == nil {
			continue
		}
		t, err := r.TLS.ClientConfig()
		if err != nil {
			all.stapler.Close()
			return nil, fmt.Errorf("load the TLS configuration of leafnodes remote %v: %w", r, err)
		}
		checkStatus(t, r.TLS, log)
		all.leafRemotes[r.String()] = t
	}
	return all, nil
}

// paceHandshakes bounds the concurrent handshakes of every listener. New clients leave CPU time for established
// connections, and share no queue with routes or health checks.
func (all *certificates) paceHandshakes() {
	pace := func(turns int, configs ...*tls.Config) {
		t := preauth.NewTurns(turns)
		for _, c := range configs {
			if c != nil {
				t.Pace(c)
			}
		}
	}
	clients := []*tls.Config{all.webSocket, all.leafNodes}
	if all.clients != nil {
		clients = append(clients, all.clients.Config) // The HTTP API uses it too.
	}
	pace(max(runtime.GOMAXPROCS(0)*3/4, 1), clients...)
	pace(1, all.peers)
	pace(1, all.monitor)
}

func resolverTLS(c *config.Config) *config.TLS {
	if c.Operator == nil {
		return nil
	}
	return c.Operator.ResolverTLS
}

// front is how clients connect.
func (all *certificates) front(t *config.TLS, plainToo bool, log *slog.Logger) (*server.TLS, error) {
	c, err := all.listener(t, log)
	if err != nil {
		return nil, err
	}
	out := &server.TLS{
		Config: c, Timeout: t.Timeout, AllowPlain: plainToo,
		HandshakeFirst: t.HandshakeFirst, Fallback: t.HandshakeFirstFallback,
	}
	if len(t.PinnedCerts) > 0 {
		out.Pinned = make(map[string]bool)
		for _, p := range t.PinnedCerts {
			out.Pinned[p] = true
		}
	}
	return out, nil
}

// listener is how others connect who are no servers.
func (all *certificates) listener(t *config.TLS, log *slog.Logger) (*tls.Config, error) {
	c, err := t.ServerConfig()
	if err != nil {
		return nil, err
	}
	_, err = all.stapler.Apply(c, c.ClientCAs)
	checkStatus(c, t, log)
	return c, err
}

// both serves both directions: servers present their certificates to each other. One that is to care for the status of its own
// wants to see that of others; by default it does not, since others may be older and staple nothing.
func (all *certificates) both(t *config.TLS, mode revocation.Mode, log *slog.Logger) (*tls.Config, error) {
	c, err := t.ServerConfig()
	if err != nil {
		return nil, err
	}
	client, err := t.ClientConfig()
	if err != nil {
		return nil, err
	}
	c.RootCAs, c.InsecureSkipVerify = client.RootCAs, client.InsecureSkipVerify
	c.ClientCAs, c.ClientAuth = client.RootCAs, tls.RequireAndVerifyClientCert
	stapled, err := all.stapler.Apply(c, c.ClientCAs)
	if stapled && mode != revocation.Auto {
		alsoVerify(c, func(s tls.ConnectionState) error {
			err := revocation.Stapled(s)
			if err != nil {
				log.Warn("Refused a server because its OCSP status is not good", "error", err)
			}
			return err
		})
	}
	checkStatus(c, t, log)
	return c, err
}

// checkStatus refuses those whose certificates were revoked, if the configuration wants that.
func checkStatus(c *tls.Config, t *config.TLS, log *slog.Logger) {
	o := t.OCSPPeer
	if o == nil {
		return
	}
	alsoVerify(c, revocation.NewPeers(revocation.PeersOptions{
		Timeout: o.Timeout, Skew: o.ClockSkew, Life: o.TTL, WarnOnly: o.WarnOnly, UnknownIsGood: o.UnknownIsGood,
		AllowUnreachable: o.AllowUnreachable, Logger: log,
	}).Verify)
}

// alsoVerify adds a check to those that there are.
func alsoVerify(c *tls.Config, check func(tls.ConnectionState) error) {
	before := c.VerifyConnection
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if before != nil {
			if err := before(s); err != nil {
				return err
			}
		}
		return check(s)
	}
}

// secureListener is a listener whose connections have the certificates of the moment in which they begin.
type secureListener struct {
	net.Listener
	now func() *tls.Config
}

func (l secureListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return tls.Server(c, l.now()), nil
}
