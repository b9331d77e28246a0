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

// Kind returns the kind of the command.
func (p *Proposal) Kind() Kind {
	if len(p.Encoded) == 0 {
		return KindPublish
	}
	return Kind(p.Encoded[0])
}

// Stores reports whether the command may add messages, and is therefore subject to the disk space checks.
func (p *Proposal) Stores() bool {
	stores := kinds[p.Kind()].stores
	return stores == always || stores == ifLargeMarkers && p.bulkMarkers().each > 0
}

// messagesOf returns the messages that a command carries. It fails for a kind that carries none.
func messagesOf(command []byte) ([]publishParts, error) {
	if len(command) < 2 {
		return nil, errCommand
	}
	switch row := &kinds[command[0]]; {
	case row.messages != nil:
		return row.messages(command[1:])
	case row.imported != nil:
		members, err := row.imported(command[1:])
		all := make([]publishParts, len(members))
		for i, m := range members {
			all[i] = m.publishParts
		}
		return all, err
	}
	return nil, errCommand
}

func oneMessage(body []byte) ([]publishParts, error) {
	p, err := decodePublish(body)
	return []publishParts{p}, err
}

func fastMessages(body []byte) ([]publishParts, error) { return decodeBatch(body[1:]) }

func txnWrites(body []byte) ([]publishParts, error) {
	_, writes, err := decodeTxn(body)
	return writes, err
}

func mirroredMessage(body []byte) ([]*mirroredParts, error) {
	m, err := decodeMirrored(body)
	if err != nil {
		return nil, err
	}
	return []*mirroredParts{m}, nil
}

func timedMessage(body []byte) ([]*mirroredParts, error) {
	m, err := decodeMirroredTimed(body)
	if err != nil {
		return nil, err
	}
	return []*mirroredParts{m}, nil
}

func copiedMessage(body []byte) ([]*mirroredParts, error) {
	c, err := decodeCopied(body)
	if err != nil {
		return nil, err
	}
	return []*mirroredParts{{seq: c.seq, publishParts: c.publishParts}}, nil
}

// messageLen is how many bytes appendMessage appends.
func messageLen(subject string, header, data []byte) int {
	prefixed := func(n int) int { return (bits.Len(uint(n)|1)+6)/7 + n }
	return prefixed(len(subject)) + prefixed(len(header)) + len(data)
}
