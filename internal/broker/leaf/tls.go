package leaf

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"net/url"
	"time"

	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// startTLS runs the TLS handshake. role is tls.Server or tls.Client, and t may be nil.
func (c *conn) startTLS(t *TLS, role func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) error {
	nc := c.sock
	if c.buffered > 0 {
		nc = &preauth.Replay{Conn: nc, Prefix: bytes.Clone(c.buf[:c.buffered])}
		c.buffered = 0
	}
	timeout := tlsTimeoutDefault
	if t != nil && t.Timeout > 0 {
		timeout = t.Timeout
	}
	if err := nc.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	secure := role(nc, config)
	if err := secure.Handshake(); err != nil {
		return fmt.Errorf("TLS handshake: %w", err)
	}
	c.sock = secure
	return nc.SetDeadline(time.Time{})
}

// tlsConfig returns the TLS client configuration for u. If u has an IP address, as a discovered URL often does, the
// server's certificate is verified against the first host name among the configured URLs.
func (r *Remote) tlsConfig(u *url.URL) *tls.Config {
	c := new(tls.Config)
	if r.TLS != nil {
		c = r.TLS.Config().Clone()
	}
	c.ServerName = u.Hostname()
	if net.ParseIP(c.ServerName) != nil {
		for _, configured := range r.URLs {
			if net.ParseIP(configured.Hostname()) == nil {
				c.ServerName = configured.Hostname()
				break
			}
		}
	}
	return c
}
