package peer

import (
	"maps"
	"sync/atomic"
	"time"
)

// Traffic counts the frames and payload bytes exchanged with one peer since this server started. It covers all lanes,
// and excludes pings.
type Traffic struct {
	InFrames, InBytes   int64
	OutFrames, OutBytes int64
	Pending             int           // bytes that wait to be sent
	RTT                 time.Duration // of the last ping; 0 before the first
}

// inbound counts the frames from one server.
type inbound struct{ frames, bytes atomic.Int64 }

// inboundFrom returns the counters of a server.
func (t *Transport) inboundFrom(server uint64) *inbound {
	in, _ := t.received.LoadOrStore(server, new(inbound))
	return in.(*inbound)
}

// Traffic returns the counts of every server that this one has been connected to.
func (t *Transport) Traffic() map[uint64]Traffic {
	all := make(map[uint64]Traffic)
	t.mu.Lock()
	links := maps.Clone(t.mu.links)
	t.mu.Unlock()
	for server, l := range links { // order: a map again
		in := t.inboundFrom(server)
		one := Traffic{InFrames: in.frames.Load(), InBytes: in.bytes.Load(), RTT: time.Duration(l.rtt.Load())}
		for _, o := range l.lanes {
			o.mu.Lock()
			one.OutFrames, one.OutBytes, one.Pending = one.OutFrames+o.frames, one.OutBytes+o.bytes, one.Pending+len(o.buf)+len(o.rest)
			if o.pacer != nil {
				one.Pending += o.pacer.waiting
			}
			o.mu.Unlock()
		}
		all[server] = one
	}
	return all
}
