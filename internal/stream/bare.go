package stream

// KindBareBatch is KindBatch with bare members, which are the ones without a batch id. The conditions of a bare member
// are checked but not stored, so it can hold any value that a plain put can. It needs meta.FormatBareMembers.
const KindBareBatch Kind = 45

// ttlLineMax bounds the TTL header line that a bare member is not charged for.
const ttlLineMax = 32

// EncodeBareBatch is EncodeBatch for a body with bare members.
func EncodeBareBatch(body []byte) []byte { return append([]byte{byte(KindBareBatch)}, body...) }

// withoutConditions returns the header that a bare member is stored with.
func withoutConditions(block []byte) []byte {
	return nilIfEmpty(WithoutHeaders(WithoutHeaders(block, hdrExpectedSubjSeq), hdrExpectedSubject))
}

// withoutTTL returns the part of a bare member's stored header that counts against size limits. The TTL is free, like
// an inherited one, because a value that is written back needs it to keep its deadline.
func withoutTTL(block []byte) []byte {
	if rest := WithoutHeader(block, hdrTTL); len(block)-len(rest) <= ttlLineMax {
		return nilIfEmpty(rest)
	}
	return block
}

func nilIfEmpty(block []byte) []byte {
	if len(block) <= len(HeaderLine+"\r\n") {
		return nil
	}
	return block
}

// BareHeaderBytes returns the size of a bare member's header as it counts against size limits.
func BareHeaderBytes(block []byte, audited bool) int {
	block = withoutTTL(withoutConditions(block))
	if audited {
		return len(block) - AuditBytes(block)
	}
	return len(block)
}

// chargedBytes returns the size of a published message as it counts against the maximum message size.
func chargedBytes(a *apply, p *publish) int {
	if p.bare {
		p = &publish{publishParts: publishParts{header: withoutTTL(p.header), data: p.data}}
	}
	return a.set.valueBytes(p) - leasing{a}.sessionHeaderBytes(p.header)
}
