package natskv

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

const (
	pageBytesMin, pageBytesFirst = 8 << 10, 32 << 10

	// pageTime is how long a page should occupy the link, because the connection's pings and lock renewals wait behind it.
	pageTime = 400 * time.Millisecond
	// roundTripMax bounds the part of a request's time that is not attributed to its size.
	roundTripMax = time.Second
)

// pageSize chooses the size of a connection's pages from the time that the previous ones took.
type pageSize struct {
	mu        sync.Mutex
	bytes     int           // 0 before the first page
	roundTrip time.Duration // the time of the quickest request
}

func (s *pageSize) next() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.bytes, pageBytesFirst)
}

// record adjusts the size to a reply, by a factor of four at most. A small reply that is quick says nothing about a large one.
// opening is the time that another request has taken.
func (s *pageSize) record(bytes int, took, opening time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.roundTrip = min(took, opening, cmp.Or(s.roundTrip, roundTripMax))
	size, transfer := cmp.Or(s.bytes, pageBytesFirst), max(took-s.roundTrip, pageTime/4)
	fits := int(float64(bytes) * float64(pageTime) / float64(transfer))
	if transfer > pageTime {
		size = min(size, max(fits, size/4))
	} else {
		size = max(size, min(fits, 4*size))
	}
	s.bytes = min(max(size, pageBytesMin), api.RangeBytesDefault)
}

// measuredReply makes DecodeReply record the size of a reply.
type measuredReply struct {
	into  any
	bytes int
}

// requestPage is request for a page whose size should suit the link. build returns the request for a size.
func (b *Bucket) requestPage(ctx context.Context, kind, filter string, build func(bytes int) any, page any) error {
	size, reply, began := Shared[pageSize](b.Conn()), measuredReply{into: page}, time.Now()
	err := b.request(ctx, kind, filter, build(size.next()), &reply)
	if err == nil || Classify(err) == ClassNoReply && !Denied(err) { // A timeout counts as a slow reply without bytes.
		size.record(reply.bytes, time.Since(began), b.opening)
	}
	return err
}
