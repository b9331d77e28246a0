package broker

import "time"

// A connection is fast if it sends speedBytes within speedTime, which is about 16 Mbit/s. Only one that has filled its
// socket is measured.
const (
	speedBytes = 256 << 10
	speedTime  = 125 * time.Millisecond
)

type speedClass uint8

const (
	speedUnknown speedClass = iota
	speedFast
	speedSlow
)

// speed is what is known of a connection's link. outbox.mu guards it.
type speed struct {
	class speedClass
	began time.Time // the current sample
	sent  int64     // the position of the meter that had left the socket then
}

// sent returns the position of the meter that has left the socket. c.out.mu is held.
func (c *Client) sent() int64 {
	o := &c.out
	sent := o.pace.meter.queued - int64(o.bytes-o.pace.held)
	if o.pace.conn != nil {
		sent -= int64(o.pace.conn.Unsent())
	}
	return sent
}

// beginSample runs when the socket has become full. A recent sample continues. c.out.mu is held.
func (c *Client) beginSample() {
	if s, now := &c.out.speed, time.Now(); now.Sub(s.began) > speedTime {
		s.began, s.sent = now, c.sent()
	}
}

// sample ends the current sample if it is conclusive. written says that the writer goroutine has just finished a chunk.
// At other times the position lags, so the connection cannot be found slow. c.out.mu is held.
func (c *Client) sample(written bool) {
	s := &c.out.speed
	if c.out.relay.copies > 0 { // Its pipe says nothing about the link.
		return
	}
	now, sent := time.Now(), c.sent()
	took := max(now.Sub(s.began), speedTime)
	switch {
	case sent-s.sent >= speedBytes*took.Milliseconds()/speedTime.Milliseconds():
		s.class = speedFast
	case took == speedTime:
		return
	case written:
		s.class = speedSlow
	case c.out.blocked:
		return
	}
	s.began, s.sent = now, sent
}

// keepsUp reports whether the connection has proved to be fast, and has not stalled since. o.mu is held.
func (o *outbox) keepsUp() bool {
	return o.speed.class == speedFast && (!o.blocked || time.Since(o.speed.began) <= 4*speedTime)
}

// takesQuickly reports whether a message of n bytes would leave memory soon. c.out.mu is held.
func (c *Client) takesQuickly(n int) bool {
	o := &c.out
	if o.keepsUp() {
		return true
	}
	conn, ok := c.conn.(interface{ SendRoom() int })
	return ok && o.pace.held == 0 && o.bytes+n <= conn.SendRoom()
}
