package node

import (
	"crypto/tls"
	"log/slog"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/config"
)

// currentLogin implements peer.Login with the current configuration, so that a reload can change route credentials.
type currentLogin func() *config.Config

func (cfg currentLogin) Own() (user, password string) {
	c := &cfg().Cluster
	return c.User, c.Password
}

func (cfg currentLogin) Credentials(address string) (user, password string) {
	return newRouteLogin(&cfg().Cluster).Credentials(address)
}

func (cfg currentLogin) Accepts(user, password string) bool {
	return newRouteLogin(&cfg().Cluster).Accepts(user, password)
}

// routeLogin holds the route credentials of one configuration's cluster block.
type routeLogin struct {
	auth.RoutePolicy
	routes []*url.URL
}

func newRouteLogin(c *config.Cluster) *routeLogin {
	l := &routeLogin{routes: c.Routes, RoutePolicy: auth.RoutePolicy{
		User: c.User, Password: c.Password,
		CheckHosts: c.TLS != nil && c.TLS.CheckKnownURLs, MapUser: mapsCertificates(c.TLS) && c.User != "",
	}}
	for _, u := range c.Routes {
		l.KnownHosts = append(l.KnownHosts, u.Hostname())
	}
	return l
}

// Credentials returns the user and password in the route URL of an address. A discovered address gets those of the
// first route that has any.
func (l *routeLogin) Credentials(address string) (user, password string) {
	var found *url.Userinfo
	for _, u := range l.routes {
		if u.User != nil && (found == nil || routeAddress(u) == address) {
			found = u.User
		}
	}
	password, _ = found.Password()
	return found.Username(), password
}

// checkInbound adds a check to the TLS configuration t: the certificate of an inbound route must have an accepted name.
// Outbound routes do not need this, because TLS verifies the host name that was dialed.
func (l *routeLogin) checkInbound(t *tls.Config, log *slog.Logger) {
	if !l.ChecksCertificate() {
		return
	}
	var lastLogged atomic.Int64 // A refused server retries several times a second.
	inbound := t.Clone()
	alsoVerify(inbound, func(s tls.ConnectionState) error {
		err := l.CheckCertificate(s.PeerCertificates)
		if minute := time.Now().Unix() / 60; err != nil && lastLogged.Swap(minute) != minute {
			log.Warn("Refused a route connection", "error", err)
		}
		return err
	})
	t.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return inbound, nil }
}
