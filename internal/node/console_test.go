package node

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/config"
)

// Exposing the monitoring port does not expose the store: the console admits only callers who could also connect as
// clients.
func TestConsoleDoor(t *testing.T) {
	closed := &config.TLS{}
	certified := &config.TLS{Verify: true}
	for _, c := range []struct {
		name    string
		cfg     config.Config
		guarded bool   // clients need credentials
		to      string // the address the request came to
		from    string
		origin  string // "": the server's own page
		host    string // "": the address
		tls     bool
		refused string // part of the reason; "": let in
	}{
		{name: "this machine", cfg: config.Config{Host: "127.0.0.1"}},
		{name: "this machine by name", cfg: config.Config{Host: "127.0.0.1"}, host: "localhost:8222"},
		{name: "elsewhere without passwords", cfg: config.Config{Host: "0.0.0.0"}, from: "10.0.0.9", to: "10.0.0.1", refused: "need no password"},
		{name: "elsewhere with passwords", cfg: config.Config{Host: "0.0.0.0"}, guarded: true, from: "10.0.0.9", to: "10.0.0.1"},
		{name: "elsewhere, opened", cfg: config.Config{Host: "0.0.0.0", Monitor: config.Monitor{Console: config.ConsoleOn}}, from: "10.0.0.9", to: "10.0.0.1"},
		{name: "clients only from here", cfg: config.Config{Host: "127.0.0.1"}, guarded: true, from: "10.0.0.9", to: "10.0.0.1", refused: "does not listen on this address"},
		{name: "clients on another network", cfg: config.Config{Host: "10.1.0.1"}, guarded: true, from: "10.0.0.9", to: "10.0.0.1", refused: "does not listen on this address"},
		{name: "clients on the same network", cfg: config.Config{Host: "10.0.0.1"}, guarded: true, from: "10.0.0.9", to: "10.0.0.1"},
		{name: "another site", cfg: config.Config{Host: "0.0.0.0"}, origin: "http://evil.example", refused: "does not recognize"},
		{name: "another site, with passwords", cfg: config.Config{Host: "0.0.0.0"}, guarded: true, origin: "http://evil.example", refused: "does not recognize"},
		{name: "a name that was turned to this machine", cfg: config.Config{Host: "0.0.0.0"}, host: "evil.example:8222", refused: "does not recognize"},
		{name: "a name, with passwords", cfg: config.Config{Host: "0.0.0.0"}, guarded: true, host: "store.example:8222"},
		{name: "a name that is allowed", cfg: config.Config{Host: "0.0.0.0", WebSocket: config.WebSocket{AllowedOrigins: []string{"http://store.example:8222"}}}, host: "store.example:8222"},
		{name: "not on the list", cfg: config.Config{Host: "0.0.0.0", WebSocket: config.WebSocket{AllowedOrigins: []string{"http://store.example"}}}, refused: "allowed_origins"},
		{name: "TLS for clients", cfg: config.Config{Host: "0.0.0.0", TLS: closed}, refused: "requires TLS"},
		{name: "TLS for clients and here", cfg: config.Config{Host: "0.0.0.0", TLS: closed}, tls: true},
		{name: "TLS if clients like", cfg: config.Config{Host: "0.0.0.0", TLS: closed, AllowNonTLS: true}},
		{name: "TLS, but not for browsers", cfg: config.Config{Host: "0.0.0.0", TLS: closed, WebSocket: config.WebSocket{NoTLS: true}}},
		{name: "TLS for browsers only", cfg: config.Config{Host: "0.0.0.0", WebSocket: config.WebSocket{Port: 9222, TLS: closed}}, refused: "requires TLS"},
		{name: "certificates, and a plain WebSocket port", cfg: config.Config{Host: "0.0.0.0", TLS: certified, WebSocket: config.WebSocket{Port: 9222, NoTLS: true}}, guarded: true, refused: "requires client certificates"},
		{name: "certificates, and no_tls for the console", cfg: config.Config{Host: "0.0.0.0", TLS: certified, WebSocket: config.WebSocket{NoTLS: true}}, refused: "requires client certificates"},
		{name: "certificates, and a TLS WebSocket port", cfg: config.Config{Host: "0.0.0.0", TLS: certified, WebSocket: config.WebSocket{Port: 9222, TLS: closed}}, tls: true, refused: "requires client certificates"},
		{name: "certificates, and console: true", cfg: config.Config{Host: "0.0.0.0", TLS: certified, Monitor: config.Monitor{Console: config.ConsoleOn}}, tls: true, refused: "requires client certificates"},
		{name: "TLS for clients, and a plain WebSocket port", cfg: config.Config{Host: "0.0.0.0", TLS: closed, WebSocket: config.WebSocket{Port: 9222, NoTLS: true}}, refused: "requires TLS"},
		{name: "TCP proxy on another address", cfg: config.Config{Host: "127.0.0.1"}, host: "10.0.0.1:8222", refused: "need no password"},
		{name: "TCP proxy on another port", cfg: config.Config{Host: "127.0.0.1"}, host: "localhost:9000", refused: "need no password"},
		{name: "TCP proxy to a local client port, with passwords", cfg: config.Config{Host: "127.0.0.1"}, guarded: true, host: "10.0.0.1:8222", refused: "does not listen on this address"},
		{name: "TCP proxy to a public client port, with passwords", cfg: config.Config{Host: "0.0.0.0"}, guarded: true, host: "10.0.0.1:9000"},
		{name: "TCP proxy, opened", cfg: config.Config{Host: "127.0.0.1", Monitor: config.Monitor{Console: config.ConsoleOn}}, host: "10.0.0.1:9000"},
		{name: "local clients, public monitoring", cfg: config.Config{Host: "127.0.0.1", Monitor: config.Monitor{Host: "0.0.0.0"}}, refused: "monitoring is open to other hosts"},
		{name: "certificates", cfg: config.Config{Host: "0.0.0.0", TLS: certified}, tls: true, refused: "requires client certificates"},
	} {
		t.Run(c.name, func(t *testing.T) {
			or := func(s, otherwise string) string {
				if s == "" {
					return otherwise
				}
				return s
			}
			to := or(c.to, "127.0.0.1")
			r := httptest.NewRequest(http.MethodGet, consoleSocket, nil)
			r.Host = or(c.host, to+":8222")
			r.RemoteAddr = or(c.from, "127.0.0.1") + ":50000"
			scheme := "http://"
			if c.tls {
				scheme, r.TLS = "https://", &tls.ConnectionState{}
			}
			r.Header.Set("Origin", or(c.origin, scheme+r.Host))
			r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.ParseIP(to), Port: 8222}))
			why := refusal(&c.cfg, c.guarded, r)
			if (why == "") != (c.refused == "") || !strings.Contains(why, c.refused) {
				t.Errorf("refused with %q, want %q", why, c.refused)
			}
		})
	}
}

// A proxy on this host forwards the requests of remote callers.
func TestNear(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, consoleSocket, nil)
	r.RemoteAddr = "127.0.0.1:50000"
	if !isDirectLocal(r) {
		t.Error("this machine is not near")
	}
	r.Header.Set("X-Forwarded-For", "10.0.0.9")
	if isDirectLocal(r) {
		t.Error("somebody behind a proxy is near")
	}
}
