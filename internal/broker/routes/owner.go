package routes

import (
	"strings"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/fields"
)

// A relayed write names the connection that sent it, so that an ephemeral key belongs to that connection:
//
//	sender: | ownerMark | name 8 | conn 8 | JSON |
const ownerMark = 0

// withOwner prefixes the encoded sender of a write with the sender's connection.
func (r *relay) withOwner(sender []byte, m *broker.Msg) []byte {
	if m.Client == nil || strings.HasPrefix(m.Subject, apiPrefix) {
		return sender
	}
	name, conn := m.Client.Session()
	return append(broker.Owner{Name: name, Conn: conn}.Append([]byte{ownerMark}), sender...)
}

// standIn decodes the result of withOwner, and returns a client that represents the remote sender.
func (g *gateway) standIn(sender []byte) (*broker.Client, error) {
	if len(sender) == 0 || sender[0] != ownerMark {
		return g.senders.client(g.broker, sender)
	}
	d := fields.Reader{B: sender[1:]}
	owner := broker.Owner{Name: d.Uint64(), Conn: d.Uint64()}
	if d.Bad || len(d.B) == 0 {
		return nil, errMalformed
	}
	c, err := g.senders.client(g.broker, d.B)
	if err != nil {
		return nil, err
	}
	return c.StandInFor(owner), nil
}
