package stream

import "github.com/cleatkv/cleat/internal/header"

// ttlLineMax is the longest TTL header line that does not count against the size limits of a bare message; see
// KindBareBatch.
const ttlLineMax = 32

// EncodeBareBatch is like EncodeBatch, but the body may hold messages without a batch id header; see KindBareBatch.
func EncodeBareBatch(body ...[]byte) []byte { return encodeBatch(KindBareBatch, body) }

// withoutConditions removes the precondition headers of a bare batch message, which are not stored; see KindBareBatch.
func withoutConditions(block []byte) []byte {
	return nilIfEmpty(header.Remove(header.Remove(block, header.ExpectedSubjectSeq), header.ExpectedSubject))
}

// withoutTTL returns a header block without its TTL line, for checking size limits; see KindBareBatch. The line is
// exempt because a client that writes an old value back must add it to keep the expiry time. A line longer than
// ttlLineMax is not removed.
func withoutTTL(block []byte) []byte {
	if rest := header.RemoveFirst(block, header.TTL); len(block)-len(rest) <= ttlLineMax {
		return nilIfEmpty(rest)
	}
	return block
}

func nilIfEmpty(block []byte) []byte {
	if len(block) <= len(header.Empty) {
		return nil
	}
	return block
}

// BareHeaderBytes returns the bytes of a header block that count against size limits, for a batch message without a
// batch id header; see KindBareBatch.
func BareHeaderBytes(block []byte, audited bool) int {
	block = withoutTTL(withoutConditions(block))
	if audited {
		return len(block) - AuditBytes(block)
	}
	return len(block)
}

// chargedBytes returns the size of a published message as it counts against the maximum message size.
func (a *apply) chargedBytes(p *publish) int {
	if p.bare {
		p = &publish{publishParts: publishParts{header: withoutTTL(p.header), data: p.data}}
	}
	return a.set.valueBytes(p) - a.sessionHeaderBytes(p.header)
}
