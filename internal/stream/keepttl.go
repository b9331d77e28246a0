package stream

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/header"
)

// inheritTTL gives a published value that has no TTL the TTL of the revision that it replaces, counted from now. The
// TTL is added to the stored header, so that the next write, mirrors and backups find it there.
func (a *apply) inheritTTL(p *publish) error {
	if !a.set.keepsTTL || !p.published || p.prior.Msgs == 0 || len(p.parsed.TTL) > 0 || p.parsed.Marker != header.Value {
		return nil
	}
	prior, err := a.tx.Load(p.prior.Last)
	if err != nil {
		return fmt.Errorf("stream: load message %d: %w", p.prior.Last, err)
	}
	// Inherit no TTL from a marker or an expired revision. The result is then the same whether or not the expired
	// revision has been removed yet.
	if at := a.set.expiresAt(&prior); at != 0 && at <= a.stamp || header.IsMarker(prior.Header) {
		return nil
	}
	text := header.Get(prior.Header, header.TTL)
	if ttl, ok := parseTTL(text); ok {
		p.ttl, p.header = ttl, header.Set(p.header, header.TTL, string(text))
	}
	return nil
}
