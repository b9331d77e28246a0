package stream

import (
	"bytes"
	"fmt"
)

// inheritTTL gives a published value that has no TTL the TTL of the revision that it replaces, counted from now. The
// TTL is added to the stored header, so that the next write, mirrors and backups find it there.
func inheritTTL(a *apply, p *publish) error {
	if !a.set.keepsTTL || !p.published || p.prior.Msgs == 0 || len(p.marks.ttl) > 0 || isMarker(p.header) {
		return nil
	}
	prior, err := a.tx.Load(p.prior.Last)
	if err != nil {
		return fmt.Errorf("stream: load message %d: %w", p.prior.Last, err)
	}
	// Inherit no TTL from a marker or an expired revision. The result is then the same whether or not the expired
	// revision has been removed yet.
	if at := a.set.expiresAt(&prior); at != 0 && at <= a.stamp || isMarker(prior.Header) {
		return nil
	}
	text := HeaderValue(prior.Header, hdrTTL)
	if ttl, ok := parseTTL(text); ok {
		p.ttl, p.header = ttl, WithHeader(p.header, hdrTTL, string(text))
	}
	return nil
}

// WithHeader returns a copy of a header block with the named header set to value, replacing any existing values. The
// block must be nil or in the form that canonicalHeader returns.
func WithHeader(block []byte, name, value string) []byte {
	return append(AppendLine(AppendWithin(nil, WithoutHeaders(block, name)), name, value), "\r\n"...)
}

// WithoutHeaders returns the block without any header of that name.
func WithoutHeaders(block []byte, name string) []byte {
	if !HasHeader(block, name) {
		return block
	}
	kept := []byte(HeaderLine)
	for n, v, rest, ok := nextHeader(block); ok; n, v, rest, ok = nextHeader(rest) {
		if string(n) != name {
			kept = AppendLine(kept, string(n), string(v))
		}
	}
	return append(kept, "\r\n"...)
}

// HasHeader reports whether a header block has a header of that name, even one without a value. The block must be in
// the form that canonicalHeader returns.
func HasHeader(block []byte, name string) bool { return bytes.Contains(block, []byte("\n"+name+":")) }
