package stream

import "math/bits"

// Proposal is a command that is about to be proposed. A publish is given as its parts, so that it can be encoded
// directly into the log entry or the forwarding frame. Any other command is already encoded. The bytes belong to the
// proposer, so a receiver must copy what it keeps.
type Proposal struct {
	Encoded []byte // nil for a publish that is given as its parts

	Subject      string
	Header, Data []byte
}

// Len is the length of the encoded command.
func (p *Proposal) Len() int {
	if p.Encoded != nil {
		return len(p.Encoded)
	}
	return 1 + messageLen(p.Subject, p.Header, p.Data)
}

// AppendTo appends the encoded command to b.
func (p *Proposal) AppendTo(b []byte) []byte {
	if p.Encoded != nil {
		return append(b, p.Encoded...)
	}
	return AppendPublish(b, p.Subject, p.Header, p.Data)
}

// Stores reports whether the command may add messages. It returns true for any kind that is not listed, so that a new
// kind of command cannot bypass the disk space checks.
func (p *Proposal) Stores() bool {
	if len(p.Encoded) == 0 {
		return true
	}
	switch Kind(p.Encoded[0]) {
	case KindLeasesOn, KindLeaseGrant, KindLeaseRevoke, KindLeaseExpire, KindLeaseTakeover, KindLeaseRenewed, KindSessionBind:
		// Lease commands skip the disk space checks, because a lease must be able to end on a full disk. That is safe
		// because the number of leases and of their delete markers is limited.
		return false
	case KindDeleteKeys, KindLeaseRevokeAs:
		return p.bulkMarkers().each > 0 // Small markers are bounded by the keys that are stored.
	case KindDelete, KindPurge, KindPurgeSome, KindPurgeAhead, KindExpire, KindConfigure, KindCompare, KindConsumer, KindConsumerGone, KindConsumerState,
		KindBranch, KindRetire, KindFollow, KindAdoptLeases, KindLogTime, KindCompact, KindKeyPurge, KindExpireNewest, KindExpireSome, KindTrackVanished:
		return false
	}
	return true
}

func messagesOf(command []byte) ([]publishParts, error) {
	if len(command) < 2 {
		return nil, errCommand
	}
	switch body := command[1:]; Kind(command[0]) {
	case KindPublish, KindTrial:
		p, err := decodePublish(body)
		return []publishParts{p}, err
	case KindBatch, KindBareBatch:
		return decodeBatch(body)
	case KindTxn:
		_, writes, err := decodeTxn(body)
		return writes, err
	case KindFast:
		return decodeBatch(body[1:])
	case KindCopied:
		if c, err := decodeCopied(body); err == nil {
			return []publishParts{c.publishParts}, nil
		}
	case KindMirroredBatch:
		members, err := decodeMirroredBatch(body)
		all := make([]publishParts, len(members))
		for i, m := range members {
			all[i] = m.publishParts
		}
		return all, err
	case KindMirrored, KindRestored:
		if m, err := decodeMirrored(body); err == nil {
			return []publishParts{m.publishParts}, nil
		}
	}
	return nil, errCommand
}

// messageLen is how many bytes appendMessage appends.
func messageLen(subject string, header, data []byte) int {
	prefixed := func(n int) int { return (bits.Len(uint(n)|1)+6)/7 + n }
	return prefixed(len(subject)) + prefixed(len(header)) + len(data)
}
