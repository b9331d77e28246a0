package leaf

import (
	"slices"

	"github.com/cleatkv/cleat/internal/broker"
)

// The leaf protocol has no field for broker.Content. Servers that have announced support for it in the handshake send it
// as an additional queue group of an opaque message. No such group means broker.ContentOther.
var contentQueues = []string{broker.ContentPrivate: "$cleat.private", broker.ContentUnknown: "$cleat.unknown"}

// contentNamed returns the content that a queue group stands for. ok is false for a real group.
func contentNamed(queue string) (content broker.Content, ok bool) {
	i := slices.Index(contentQueues, queue)
	return broker.Content(i), i > 0
}

// withContent returns the queue groups to send with an opaque message.
func (c *conn) withContent(queues []string, content broker.Content) []string {
	switch {
	case !c.reportsContent || content == broker.ContentOther:
		return queues
	case len(queues) == 0:
		return contentQueues[content : content+1]
	}
	return append(slices.Clip(queues), contentQueues[content])
}

// setQueues sets the queue groups and the content of a received message.
func (c *conn) setQueues(m *broker.Arrival, queues [][]byte) {
	if !c.reportsContent {
		m.Content = broker.ContentUnknown
	}
	for _, q := range queues {
		if content, ok := contentNamed(string(q)); ok && c.reportsContent {
			m.Content = content
		} else {
			m.Queues = append(m.Queues, string(q))
		}
	}
}
