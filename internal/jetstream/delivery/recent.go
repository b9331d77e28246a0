package delivery

import (
	"weak"

	"github.com/cleatkv/cleat/internal/storage"
)

// recentBytesMax is the size up to which a recent message stays in memory. A larger one stays only until the next garbage
// collection, because no share of the memory limit counts it.
const recentBytesMax = 1 << 10

// recentMessage is a message that one consumer has loaded, and that the stream's other consumers will probably need.
type recentMessage struct {
	small storage.Message
	large weak.Pointer[storage.Message]
}

func newRecent(m storage.Message) *recentMessage {
	if len(m.Header)+len(m.Data) <= recentBytesMax {
		return &recentMessage{small: m}
	}
	return &recentMessage{large: weak.Make(new(m))}
}

// message returns nil if r is nil, or its message is gone.
func (r *recentMessage) message() *storage.Message {
	switch {
	case r == nil:
		return nil
	case r.small.Seq != 0:
		return &r.small
	}
	return r.large.Value()
}
