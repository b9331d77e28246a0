package delivery

import (
	"runtime"
	"weak"

	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/storage"
)

// recentSmallMax is the size up to which a recent message stays in memory without being counted.
const recentSmallMax = 1 << 10

// recentMessage is a message that one consumer has loaded, and that the stream's other consumers will probably need.
type recentMessage struct {
	kept   storage.Message
	excess weak.Pointer[storage.Message]
}

// newRecent counts a large message in share until it is collected. One that does not fit stays only until the next garbage
// collection.
func newRecent(m storage.Message, share *budget.Counter) *recentMessage {
	size := int64(len(m.Header) + len(m.Data))
	switch {
	case size <= recentSmallMax:
		return &recentMessage{kept: m}
	case size > share.Free():
		return &recentMessage{excess: weak.Make(new(m))}
	}
	r := &recentMessage{kept: m}
	share.Add(size)
	runtime.AddCleanup(r, share.Add, -size)
	return r
}

// message returns nil if r is nil, or its message is gone.
func (r *recentMessage) message() *storage.Message {
	switch {
	case r == nil:
		return nil
	case r.kept.Seq != 0:
		return &r.kept
	}
	return r.excess.Value()
}
