package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
)

// TryTLS performs a TLS handshake with a connected server, using other settings than the transport's. It returns an
// error only if one side rejects the other, and nil if the outcome is unknown.
func (t *Transport) TryTLS(ctx context.Context, server uint64, cfg *tls.Config) error {
	if !t.Reachable(server) {
		return nil
	}
	l := t.linkTo(server)
	l.mu.Lock()
	via := l.via.endpoint
	l.mu.Unlock()
	raw, err := t.opts.Dial(ctx, via.dialed())
	if err != nil {
		return nil
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	host, _, _ := net.SplitHostPort(via.address)
	cfg = cfg.Clone()
	cfg.ServerName = cmp.Or(cfg.ServerName, host)
	conn := tls.Client(raw, cfg)
	if err = conn.Handshake(); err == nil {
		// In TLS 1.3, the verdict on the client's certificate arrives with the first read. The write fails if it was a rejection.
		_ = conn.CloseWrite()
		_, err = conn.Read(make([]byte, 1))
	}
	if err == nil || interrupted(err) {
		return nil
	}
	return errors.New(causeOf(err))
}
