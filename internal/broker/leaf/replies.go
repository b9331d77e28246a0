package leaf

import (
	"strings"

	"github.com/cleatkv/cleat/internal/wire"
)

// A server's reply can exceed max_payload: a direct get adds headers to a value, and the JSON API encodes values in
// base64. An oversized message closes a leaf connection, so any reader of a large value could interrupt all of a leaf
// node's clients. A leaf node therefore accepts larger replies from its hub, and sends the hub an error instead of a
// reply that exceeds the hub's limit.

// replySlack is part of the size limit for replies that arrive on an outbound leaf connection: twice max_payload plus
// replySlack. It leaves room for the largest page of a range read.
const replySlack = 16 << 20

// replyTooLarge is the header of the empty message that replaces an oversized reply.
const replyTooLarge = "NATS/1.0 413 Reply Exceeds Maximum Payload Of Leafnode Connection\r\n\r\n"

// isReply reports whether a message is a reply: it has no reply subject of its own, and it is addressed to a client's
// inbox or to the reply subject of a service import.
func isReply(subject, reply string) bool {
	return reply == "" && (strings.HasPrefix(subject, "_INBOX") || strings.HasPrefix(subject, "_R_."))
}

// nextOp parses the next operation of an established connection, like wire.NextLeaf.
func (c *conn) nextOp(buf []byte, op *wire.LeafOp) (n, need int, err error) {
	limit := c.PayloadMax()
	if c.inbound() {
		return wire.NextLeaf(buf, limit, op)
	}
	n, need, err = wire.NextLeaf(buf, 2*limit+replySlack, op)
	if n > 0 && op.Kind == wire.LeafMsg && len(op.Header)+len(op.Data) > limit && !isReply(string(op.Subject), string(op.Reply)) {
		return 0, 0, wire.ErrPayload
	}
	return n, need, err
}
