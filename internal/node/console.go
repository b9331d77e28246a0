package node

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// consolePath is the path of the web console, and consoleSocket that of its WebSocket.
const (
	consolePath   = "/console/"
	consoleSocket = consolePath + "socket"
)

// offerConsole adds the console to the monitoring server. The caller must call the returned function after the last
// connection has ended.
func offerConsole(m *monitor.Monitor, pages http.Handler, d *consoleGuard) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	m.Offer(consolePath, "Console", pages)
	m.Handle(consoleSocket, d.handler(ctx))
	d.access = consoleAccess(d.cfg(), d.front.AuthDemanded())
	d.log.Info("Web console enabled", "path", consolePath, "access", d.access)
	return stop
}

// consoleGuard guards the console's WebSocket. The monitoring port is often reachable by more people than the client
// port, so consoleGuard admits only callers that could also reach the client port. They then authenticate like any
// other client.
type consoleGuard struct {
	front *server.Server
	cfg   func() *config.Config
	log   *slog.Logger

	access string // as last logged; used only by the goroutine that starts and reloads the server
}

// logChangedAccess logs who can use the console, if a reload has changed that.
func (d *consoleGuard) logChangedAccess() {
	if access := consoleAccess(d.cfg(), d.front.AuthDemanded()); access != d.access {
		d.access = access
		d.log.Info("Web console access changed", "path", consolePath, "access", access)
	}
}

func (d *consoleGuard) handler(ctx context.Context) http.Handler {
	// A check may scan the host's socket table, so checks run one at a time and a closed connection stops waiting.
	checking := make(chan struct{}, 1)
	check := func(c *config.Config, r *http.Request) string {
		select {
		case checking <- struct{}{}:
			defer func() { <-checking }()
			return refusal(c, d.front.AuthDemanded(), r)
		case <-r.Context().Done():
			return "The request was canceled."
		}
	}
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		c := d.cfg()
		if d.front.Addr() == nil {
			http.Error(rw, "the server is starting", http.StatusServiceUnavailable)
			return
		}
		if why := check(c, r); why != "" {
			d.log.Debug("Refused a console connection", "client", r.RemoteAddr, "reason", why)
			http.Error(rw, why, http.StatusForbidden)
			return
		}
		upgrade(ctx, &c.WebSocket, d.log, d.front.ServeConsole).ServeHTTP(rw, r)
	})
}

const openConsoleHint = "To open the console to everyone who can reach this port, " +
	"set console: true in the kv block of the configuration, or use --console."

// refusal returns why a request may not open the console's WebSocket, or "" if it may. guarded is set if clients must
// authenticate.
func refusal(c *config.Config, guarded bool, r *http.Request) string {
	switch encrypted, certified := consoleTLS(c); {
	case certified:
		return "This server requires client certificates, which the monitoring port does not request, so the console is closed."
	case encrypted && r.TLS == nil:
		return "This server requires TLS for clients. Set https_port and open the console on that port."
	case !ownOrigin(c, guarded, r):
		return "This page was opened under a host name that the server does not recognize. Open it by IP address or as localhost, " +
			"or add " + shownOrigin(r) + " to allowed_origins in the websocket block of the configuration."
	case c.Monitor.Console == config.ConsoleOn:
		return ""
	case monitorIsWider(c):
		return "Clients can connect only from the server's host, but monitoring is open to other hosts, so the console is closed. " +
			openConsoleHint
	case !guarded && (!isDirectLocal(r) || proxied(r) && !(allInterfaces(c.Host) && len(c.WebSocket.AllowedOrigins) > 0)):
		return "Clients of this server need no password, so the console accepts only direct connections from the server's host. " +
			openConsoleHint
	case !allInterfaces(c.Host) && (proxied(r) || !isDirectLocal(r) && !covers(c.Host, r)):
		return "The client port does not listen on this address, so the console is closed here. " + openConsoleHint
	}
	return ""
}

// consoleAccess describes, for the log, who can use the console. Keep its cases in step with the function refusal,
// which enforces these rules.
func consoleAccess(c *config.Config, guarded bool) string {
	encrypted, certified := consoleTLS(c)
	credentials := "with a client's credentials"
	if !guarded {
		credentials = "without credentials"
	}
	switch {
	case certified:
		return "nobody, because clients must present a certificate"
	case encrypted && c.Monitor.HTTPSPort == 0:
		return "nobody, because clients must use TLS and there is no https_port"
	case c.Monitor.Console == config.ConsoleOn:
		return "anyone who can reach the monitoring port, " + credentials
	case monitorIsWider(c):
		return "nobody, because the client port is local and the monitoring port is not; set kv.console to open it"
	case guarded && !loopback(c.Host):
		return "anyone who can reach the monitoring port at the client port's address, " + credentials
	}
	return "connections from this host, " + credentials + "; set kv.console to false before exposing this port through a TCP proxy"
}

// consoleTLS reports whether the console requires TLS, and whether it requires a client certificate. It applies the
// stricter of the client port's and the WebSocket port's requirements.
//
// There is one exception: a websocket block with no_tls and no port lets the console run without TLS, because such a
// block has no other purpose. It does not lift a certificate requirement.
func consoleTLS(c *config.Config) (encrypted, certified bool) {
	needsCertificate := func(t *config.TLS) bool { return t.Verify || t.VerifyAndMap || len(t.PinnedCerts) > 0 }
	w := &c.WebSocket
	if c.TLS != nil && !c.AllowNonTLS {
		encrypted, certified = !w.NoTLS || w.Port != 0, needsCertificate(c.TLS)
	}
	if w.Port != 0 && w.TLS != nil {
		encrypted, certified = true, certified || needsCertificate(w.TLS)
	}
	return encrypted, certified
}

// monitorIsWider reports whether the client port listens only on loopback while the monitoring port is open to other
// hosts. The console is then closed by default, because the server cannot reliably tell a local request from one that a
// local TCP proxy has forwarded.
func monitorIsWider(c *config.Config) bool {
	return loopback(c.Host) && c.Monitor.Host != "" && !loopback(c.Monitor.Host)
}

func allInterfaces(host string) bool {
	return host == "" || net.ParseIP(strings.Trim(host, "[]")).IsUnspecified()
}

func loopback(host string) bool {
	host = strings.ToLower(strings.Trim(host, "[]"))
	return host == "localhost" || strings.HasSuffix(host, ".localhost") || net.ParseIP(host).IsLoopback()
}

// ownOrigin reports whether the request comes from the server's own page or from an allowed origin. Without this check,
// any website could open a connection through a visitor's browser. A website could also point its own name at this
// server (DNS rebinding). So if clients need no password (guarded is false), only an IP address or localhost counts as
// the server's own host.
func ownOrigin(c *config.Config, guarded bool, r *http.Request) bool {
	w := &c.WebSocket
	if len(w.AllowedOrigins) > 0 {
		return allowedOrigin(w, r)
	}
	if origin := r.Header.Get("Origin"); origin != "" {
		if u, err := url.Parse(origin); err != nil || u.Host != r.Host {
			return false
		}
	}
	return guarded || isIPOrLocalhost(r.Host)
}

// isIPOrLocalhost reports whether a host is an IP address or localhost.
func isIPOrLocalhost(host string) bool {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	host = strings.ToLower(strings.Trim(host, "[]"))
	_, err := netip.ParseAddr(host)
	return err == nil || host == "localhost" || strings.HasSuffix(host, ".localhost")
}

func shownOrigin(r *http.Request) string {
	if origin := r.Header.Get("Origin"); origin != "" {
		return origin
	}
	return "its address"
}

// isDirectLocal reports whether a request comes from a loopback address and has no forwarding header.
func isDirectLocal(r *http.Request) bool {
	a, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && a.Addr().Unmap().IsLoopback() && !forwarded(r)
}

func forwarded(r *http.Request) bool {
	return slices.ContainsFunc([]string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip", "Via"},
		func(name string) bool { return r.Header.Get(name) != "" })
}

// proxied reports whether a request came through a proxy on this host. A TCP proxy adds no forwarding header, so
// proxied also checks whether the Host header names an address other than this server's.
func proxied(r *http.Request) bool {
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	if !ok || err != nil {
		return true
	}
	if from := net.IP(remote.Addr().AsSlice()); !from.IsLoopback() && !from.Equal(local.IP) {
		return false
	}
	named := url.URL{Host: r.Host}
	port := cmp.Or(named.Port(), map[bool]string{false: "80", true: "443"}[r.TLS != nil])
	host := named.Hostname()
	sameHost := local.IP.Equal(net.ParseIP(host)) || local.IP.IsLoopback() && (loopback(host) || allInterfaces(host))
	if forwarded(r) || !sameHost || port != strconv.Itoa(local.Port) {
		return true
	}
	// The caller may have forged the host.
	return relaysOtherHosts(netip.AddrPortFrom(remote.Addr().Unmap(), remote.Port()), netip.AddrPortFrom(local.AddrPort().Addr().Unmap(), uint16(local.Port)))
}

// covers reports whether a listener bound to host would accept connections on the local address at which the request
// arrived.
func covers(host string, r *http.Request) bool {
	a, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if !ok {
		return false
	}
	ips, err := net.LookupIP(host)
	if err != nil {
		return false
	}
	for _, ip := range ips {
		if ip.IsUnspecified() || ip.Equal(a.IP) {
			return true
		}
	}
	return false
}
