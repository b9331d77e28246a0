package broker

import "time"

// A connection may have as many unsent bytes of watchers as it has recently sent in meterPeriod. That delays its other
// messages by about as long, and keeps the link busy even if the server is short of CPU time. Bytes in flight do not count,
// so a long round trip costs no throughput.
const (
	meterPeriod = 250 * time.Millisecond
	windowMin   = 16 << 10
	windowMax   = 4 << 20
)

// meter decides how many bytes of watchers a connection may queue. Positions count the bytes of its output.
type meter struct {
	credit int // the bytes that watchers may queue now; negative after a large message
	window int // the unsent bytes that they may have

	queued  int64 // the position of the end of the output
	watched int64 // the position of the end of the last message of a watcher

	// As of the last measurement.
	unsent   int
	sent     int64
	progress time.Time // when sent last grew

	began     time.Time // the start of the period
	sentFirst int64     // sent at that time
}

// spend records that a watcher's message of n bytes was queued.
func (m *meter) spend(n int) {
	m.credit -= n
	m.queued += int64(n)
	m.watched = m.queued
}

// measure updates the window, and grants credit once half of it is free. unsent is the part of the output that has not left
// the socket.
func (m *meter) measure(now time.Time, unsent int) {
	sent := m.queued - int64(unsent)
	if sent > m.sent {
		m.progress = now
	}
	m.unsent, m.sent = unsent, sent

	window := int64(m.window)
	if age := now.Sub(m.began); age >= meterPeriod {
		window = (sent - m.sentFirst) * meterPeriod.Milliseconds() / age.Milliseconds()
		m.began, m.sentFirst = now, sent
	}
	// A fast link need not wait for the end of the period. Only half counts, because the first bytes merely fill the
	// buffers on the way.
	m.window = int(min(max(window, (sent-m.sentFirst)/2, windowMin), windowMax))

	// Output that follows the watchers' last message does not count, or a busy subscription could starve them.
	if ahead := int(max(m.watched-sent, 0)); ahead <= m.window/2 {
		m.credit = m.window - ahead
	}
}
