package broker

import (
	"container/heap"
	"slices"
	"time"
)

// The Java client and Go's legacy API take a pause of a few seconds for the end of a listing, and return a part of it without
// an error. So while a connection receives a listing, its other lanes may send only two windows between two of the listing's
// messages, and a larger message waits until the listing has ended.
//
// A listing consists of consecutive deliveries of a listing class, and the next delivery of their subscription.

const (
	// ListingAhead is how much of a listing should wait in its lane. If the rest is no longer than that, it also precedes
	// a large message of ClassDirect, and the end of the connection.
	ListingAhead = 1 << 20

	// listingIdle is how long other lanes wait for a listing that has nothing to send, as when its client is busy.
	listingIdle = time.Second
)

// listings is the state of a connection's listings. outbox.mu guards it.
type listings struct {
	subs []*Sub // they expect more of a listing, or have a part of one in their lane
	cut  int    // the bytes that other lanes have sent since the last message of a listing

	moved   bool // a listing has begun, or sent a message, since movedAt was set
	movedAt time.Time
}

// listed reports whether the subscription's next message belongs to a listing, and is waiting.
func (s *Sub) listed() bool { return s.lane != nil && s.lane.listed > 0 }

// add records a message that was added to the lane or queue of a subscription that receives a listing.
func (g *listings) add(s *Sub, class Class) {
	if !s.listing && !s.listed() {
		g.prune()
		g.subs, g.moved = append(g.subs, s), true
	}
	if class.paced() {
		s.listing = class.lists()
	}
	if s.lane != nil {
		s.lane.listed = len(s.lane.sizes)
	} else if class.paced() {
		g.sent(s)
	}
}

// sent records that a message of a subscription's listing has entered the queue.
func (g *listings) sent(s *Sub) {
	g.cut, g.moved = 0, true
	if !s.listing && !s.listed() {
		g.prune()
	}
}

// prune forgets the listings that have ended.
func (g *listings) prune() {
	g.subs = slices.DeleteFunc(g.subs, func(s *Sub) bool { return !s.listed() && (!s.listing || s.closed.Load()) })
}

// expire ends the listings that have nothing to send, if none has used the link's credit for listingIdle. A listing begins
// anew with its next message.
func (g *listings) expire(now time.Time, credit bool) {
	if g.moved || !credit {
		g.moved, g.movedAt = false, now
	} else if now.Sub(g.movedAt) > listingIdle {
		for _, s := range g.subs {
			s.listing = s.listing && s.listed()
		}
		g.prune()
	}
}

// next returns the lane to serve, or nil if all must wait for a listing.
func (p *pacer) next() *lane {
	top, g := p.lanes[0], &p.listings
	if len(g.subs) == 0 {
		return top
	}
	gap := 2 * p.meter.window
	large := func(l *lane) bool { return int(l.sizes[0]) > gap }
	if top.listed > 0 && !large(top) || g.cut+int(top.sizes[0]) <= gap {
		return top
	}
	var first *lane // A history can have large values too, which must not cut into a listing of keys.
	refilling := false
	for _, s := range g.subs {
		switch l := s.lane; {
		case !s.listed():
			refilling = true
		case first == nil, large(first) && !large(l), large(first) == large(l) && l.due < first.due:
			first = l
		}
	}
	if first != nil && refilling && large(first) {
		return nil
	}
	if first != nil && first != top && large(top) { // The lanes with small messages must not wait behind it.
		top.due, top.quiet = max(top.due, first.due+int64(gap)), false
		heap.Fix(&p.lanes, top.index)
	}
	return first
}

// finishListings moves the listings whose last message is waiting to the queue, if they are short. o.mu is held.
func (o *outbox) finishListings() {
	room := ListingAhead + flushAt
	for _, s := range slices.Clone(o.pace.listings.subs) {
		if s.listing || !s.listed() || s.lane.bytes > room {
			continue
		}
		room -= s.lane.bytes
		for s.listed() {
			o.advance(s.lane)
		}
	}
}
