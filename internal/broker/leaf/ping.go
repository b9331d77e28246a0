package leaf

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/wire"
)

const (
	firstPingDelay = time.Second // early, so that monitoring has a round-trip time soon

	// fastPingInterval caps ping_interval on outbound connections and on those that may carry a hub's writes into a
	// leaf cluster. These need fast failure detection, because a dead one is not replaced until its pings time out.
	fastPingInterval = 5 * time.Second
	fastPingMax      = 3

	keepAliveInterval = 2 * time.Second
)

// pinger detects a dead connection. Any input counts as a sign of life.
type pinger struct {
	conn    *conn
	active  atomic.Bool // input arrived since the last ping
	waiting atomic.Bool // the reader waits for memory, so it would not see a PONG

	lastKeepAlive time.Time // owned by the reader goroutine

	mu          sync.Mutex
	fast        bool
	timer       *time.Timer
	outstanding int
	sentAt      time.Time
	rtt         time.Duration
}

func (p *pinger) start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fast = !p.conn.inbound() || p.conn.entry != nil
	p.lastKeepAlive = time.Now()
	interval, _ := p.settings()
	p.timer = time.AfterFunc(min(firstPingDelay, interval), p.tick)
}

// speedUp switches to the fast interval.
func (p *pinger) speedUp() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.fast {
		p.fast = true
		interval, _ := p.settings()
		p.timer.Reset(min(firstPingDelay, interval))
	}
}

// settings returns the ping interval and the number of pings that may stay unanswered. The caller holds p.mu.
func (p *pinger) settings() (interval time.Duration, limit int) {
	o := p.conn.svc.options()
	interval, limit = o.PingInterval, o.PingMax
	if p.fast {
		interval, limit = min(interval, fastPingInterval), fastPingMax
	}
	return cmp.Or(o.LeafPingInterval, interval), cmp.Or(o.LeafPingMax, limit)
}

func (p *pinger) tick() {
	c := p.conn
	if c.closing() {
		return
	}
	p.mu.Lock()
	interval, limit := p.settings()
	active := p.active.Swap(false)
	if active || p.waiting.Load() {
		p.outstanding = 0
	}
	p.outstanding++
	stale := p.outstanding > limit
	if !stale {
		p.sentAt = time.Now()
		p.timer.Reset(interval)
	}
	p.mu.Unlock()
	if stale {
		c.setCloseReason("Stale Connection")
		c.raw.Close()
		return
	}
	c.sendNow(wire.Ping)
}

// keepAlive pings the remote while a message from it is still arriving. On a slow link, the remote's own pings are
// queued behind that message, so this server cannot answer them. Without other traffic, the remote would close the
// connection as stale.
func (p *pinger) keepAlive() {
	if time.Since(p.lastKeepAlive) >= keepAliveInterval {
		p.lastKeepAlive = time.Now()
		p.conn.sendNow(wire.Ping)
	}
}

func (p *pinger) pong() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.outstanding > 0 {
		p.rtt = max(time.Since(p.sentAt), 1)
	}
	p.outstanding = 0
}

func (p *pinger) roundTrip() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rtt
}

func (p *pinger) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer != nil {
		p.timer.Stop()
	}
}
