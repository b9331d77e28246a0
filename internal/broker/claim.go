package broker

import "time"

// A message cannot be recalled once its first byte is sent, and one value for each client can exceed any limit. So a
// sender that can produce its message again claims the memory first. While the claim is declined it keeps only the
// request, or its position in the stream. See waiting.go for the bounds.

const (
	// replyClaimMin is the size below which a single reply takes no more memory than its waiting request. It is declined
	// only as a last resort, because the request may then be refused.
	replyClaimMin = 2 << 10

	// ClaimMin is the size from which every message needs a claim. A smaller one needs it only on a crowded server, and is
	// granted to any connection without a backlog.
	ClaimMin = sharedMin

	// replyBacklogMax is the backlog beyond which a slow connection's large replies wait even if there is memory, so that
	// its PONGs and lock renewals pass.
	replyBacklogMax = 256 << 10

	// A connection of unknown speed may try the reserve during its first trialAge, and one does so in each trialEvery. So
	// a burst of slow clients leaves some for a fast one that comes later.
	trialAge   = 400 * time.Millisecond
	trialEvery = 250 * time.Millisecond

	// seniorAge is the wait after which a slow connection goes before those that have just been served.
	seniorAge = 2 * time.Second
)

// ClaimKind says what else paces the sender of a Claim.
type ClaimKind uint8

const (
	ClaimReply    ClaimKind = iota // a single reply
	ClaimSeries                    // one of many replies, whose sender watches Batch.Backlog
	ClaimDelivery                  // a message of a consumer or backup, which may hold locks; nothing is flushed for it
)

// Claim reserves the memory for a sender's messages to one recipient. It is not safe for concurrent use.
type Claim struct {
	Kind ClaimKind

	// These describe the message that was declined.
	size    int // 0 if there is none
	hash    uint64
	since   time.Time // from when only the server's bound has held it back
	blocker *Sub

	renewed  bool // Renew has reserved size
	reserved int64
	broker   *Broker
}

// Admit reports whether a message with this data may be sent to a subject or Address now. The caller then sends it, and
// calls Release. Otherwise it must discard the data, and wait for Renew or call Defer.
func (cl *Claim) Admit(a *Account, to string, data []byte) bool {
	b := a.broker
	if (cl.renewed && len(data) <= cl.size) || b.affords(cl.Kind, len(data)) {
		if cl.size > 0 {
			cl.clear()
		}
		return true
	}
	cl.size, cl.hash, cl.renewed = max(len(data), 1), 0, false
	if len(data) >= sharedMin && b.waiting.Load()+int64(len(data)) > b.WaitingMax/2 {
		cl.hash = b.payloads.hash(data)
	}
	if !cl.try(a, to, false) {
		return false
	}
	cl.clear()
	return true
}

// affords reports whether a message may be sent whatever its connection's backlog.
func (b *Broker) affords(kind ClaimKind, size int) bool {
	if kind == ClaimReply && size < replyClaimMin {
		return b.waiting.Load() <= b.WaitingMax/2*3
	}
	return size < ClaimMin && !b.Crowded()
}

// Renew reports whether the declined message, if there is one, would be admitted now. The caller then produces it again,
// and calls Admit and Release.
func (cl *Claim) Renew(a *Account, to string) bool {
	if cl.size > 0 && !cl.renewed {
		cl.renewed = cl.try(a, to, true)
		return cl.renewed
	}
	return true
}

// Release ends the reservations. The outboxes count the messages that were sent.
func (cl *Claim) Release() {
	if cl.reserved != 0 {
		cl.broker.waiting.Add(-cl.reserved)
		cl.reserved = 0
	}
	if cl.renewed {
		cl.clear()
	}
}

func (cl *Claim) clear() {
	cl.size, cl.since, cl.blocker, cl.renewed = 0, time.Time{}, nil, false
}

// try asks every recipient. Observers of many inboxes hold nothing back.
func (cl *Claim) try(a *Account, to string, renewing bool) bool {
	subj, reach := SplitAddress(to)
	before := cl.reserved
	cl.broker, cl.blocker = a.broker, nil
	a.eachPlain(subj, func(s *Sub) {
		if cl.blocker != nil || !reach.includes(s) {
			return
		}
		for s.shadowOf != nil {
			s = s.shadowOf
		}
		c := s.recipient()
		route, remote := s.remote.(CrowdedRemote)
		switch {
		case s.broad():
		case c != nil && !c.grant(s, cl, renewing), remote && route.Crowded():
			cl.blocker = s
		}
	})
	if cl.blocker != nil && cl.reserved != before {
		a.broker.waiting.Add(before - cl.reserved)
		cl.reserved = before
	}
	return cl.blocker == nil
}

// recipient returns the client or leaf connection of this server that takes the subscription's messages, or nil.
func (s *Sub) recipient() *Client {
	if leaf, ok := s.remote.(interface{ Client() *Client }); ok {
		return leaf.Client()
	}
	return s.client
}

// grant reserves the memory of a claim for one subscription, or reports that it must wait.
func (c *Client) grant(s *Sub, cl *Claim, renewing bool) bool {
	b, o := c.broker, &c.out
	short := b.waiting.Load()+int64(cl.size) > b.WaitingMax/8*7
	if short && cl.Kind != ClaimDelivery {
		c.flushIfFilled()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closing {
		return true // It drops the message.
	}
	queued := cl.Kind == ClaimReply && !renewing && c.deferred.count.Load() > 0
	if queued && !o.keepsUp() {
		c.sample(false)
	}
	if c.backlogged(s, cl.Kind, short, queued) {
		cl.since = time.Time{}
		return false
	}
	if cl.size < ClaimMin {
		return true
	}
	// What a relay holds must not keep it from the rest of its response.
	bytes := int64(cl.size * max(o.relay.copies, 1))
	switch {
	case cl.hash != 0 && o.relay.copies == 0 && b.payloads.has(cl.hash):
		return true
	case b.reserve(bytes, b.WaitingMax/8*7+int64(o.relay.held)), c.reserveScarce(cl, bytes):
		cl.reserved += bytes
		return true
	}
	return false
}

// flushIfFilled shows whether the socket takes the output that a batch has collected.
func (c *Client) flushIfFilled() {
	o := &c.out
	o.mu.Lock()
	filled := !o.busy && o.bytes-o.pace.held > windowMin
	o.mu.Unlock()
	if filled {
		c.flush(nil)
	}
}

// backlogged reports whether a message must wait for the connection's earlier ones. short says that the server is short
// of memory, and queued that earlier replies are deferred. c.out.mu is held.
func (c *Client) backlogged(s *Sub, kind ClaimKind, short, queued bool) bool {
	o := &c.out
	switch {
	case kind != ClaimDelivery && o.bytes > o.limit/4: // Even a fast reader can request more at once than max_pending allows.
		return true
	case !short:
		slowReader := kind == ClaimReply && !c.leaf && o.relay.copies == 0 && !o.keepsUp()
		return slowReader && (queued || o.backlog() > replyBacklogMax)
	case queued:
		return true
	case o.keepsUp():
		return o.bytes > windowMax
	case kind == ClaimDelivery:
		return c.lags(s)
	}
	return o.backlog() > windowMin
}

// reserveScarce decides a claim when little of the slow clients' share is left. c.out.mu is held.
func (c *Client) reserveScarce(cl *Claim, bytes int64) bool {
	b, now := c.broker, time.Now()
	if cl.since.IsZero() {
		cl.since = now
	}
	waited := now.Sub(cl.since)
	switch {
	case c.takesQuickly(cl.size):
		return b.reserve(bytes, b.WaitingMax/4*7)
	case waited >= seniorAge:
		return b.reserve(bytes, b.WaitingMax)
	case c.out.speed.class != speedUnknown || waited >= trialAge:
		return false
	}
	last := b.lastTrial.Load()
	if last != nil && now.Sub(*last) < trialEvery {
		return false
	}
	return b.lastTrial.CompareAndSwap(last, new(now)) && b.reserve(bytes, b.WaitingMax/2*3)
}

// reserve adds bytes to the waiting output unless that exceeds the bound. One message that is larger than half of
// WaitingMax may exceed it.
func (b *Broker) reserve(bytes, bound int64) bool {
	for {
		waiting := b.waiting.Load()
		if waiting+min(bytes, b.WaitingMax/2) > bound {
			return false
		}
		if b.waiting.CompareAndSwap(waiting, waiting+bytes) {
			return true
		}
	}
}
