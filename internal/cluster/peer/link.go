package peer

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// target is an address that we dial for as long as it is wanted. Which server answers there is
// learned from its greeting.
type target struct {
	endpoint
	cancel context.CancelFunc
	server atomic.Uint64            // who answered last, 0 if nobody did
	met    map[uint64]bool          // all who did; under the transport's lock
	lanes  atomic.Int32             // connections to it that carry a lane
	hurry  [laneCount]chan struct{} // ends the wait before the next try

	// Guarded by the transport's lock.
	stranger *stranger // set if a nats-server answered the last attempt
	failure  Failure   // zero after a successful handshake
}

// link is the set of outgoing connections to one server. Several addresses may lead to that server, and whether it is
// up is a property of the link, never of an address.
type link struct {
	server uint64
	lanes  [laneCount]*outbox
	window *window
	rtt    atomic.Int64 // see Traffic

	// events is held across a change of state and the call that reports it, so that the handler sees Up and Down in
	// order when one address takes over from another.
	events sync.Mutex
	freed  [laneCount]chan struct{} // closed when the lane's connection ends; guarded by events

	mu    sync.Mutex
	alive int                           // lanes that are connected
	end   [laneCount]context.CancelFunc // of the connections
	via   *target                       // the address that carries the Raft lane, or carried it last
}

// some reports whether any lane is connected.
func (l *link) some() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.alive > 0
}

func (l *link) hangUp() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, end := range l.end {
		if end != nil {
			end()
		}
	}
}

func (l *link) up() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.alive == int(laneCount)
}

// Dial keeps connections to the address from now on. Calling it again for the same address changes
// nothing.
func (t *Transport) Dial(address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dial(endpoint{address: address})
}

// dial starts to dial an endpoint, unless that is done already. The caller holds the lock.
func (t *Transport) dial(e endpoint) {
	if t.mu.targets[e] != nil || t.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(t.ctx)
	tg := &target{endpoint: e, cancel: cancel, met: make(map[uint64]bool)}
	for lane := range tg.hurry {
		tg.hurry[lane] = make(chan struct{}, 1)
	}
	t.mu.targets[e] = tg
	for lane := range laneCount {
		t.wg.Go(func() { t.keep(ctx, tg, lane) })
	}
}

// Targets tells for each address that is dialled which servers answer there: none, one, or several if a name or a load
// balancer leads now to this and now to that one. This server's own id stands behind addresses that lead back to it; if
// others have answered there too, they count also when they are gone, and a server that has lost its disk does not.
func (t *Transport) Targets() map[string][]uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := make(map[string][]uint64, len(t.mu.targets))
	for e, tg := range t.mu.targets { // order: a map again
		if !e.ip.IsValid() {
			all[e.address] = t.serversAt(tg)
		}
	}
	return all
}

// serversAt returns the sorted ids that Targets lists for a target. The caller holds the lock.
func (t *Transport) serversAt(tg *target) []uint64 {
	ids := []uint64{}
	for id := range tg.met { // order: sorted below
		l := t.mu.links[id]
		if tg.met[t.opts.Server] || id == tg.server.Load() || l != nil && l.some() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// answered notes who answers at an address.
func (t *Transport) answered(tg *target, server uint64) {
	tg.server.Store(server)
	t.mu.Lock()
	defer t.mu.Unlock()
	tg.met[server], tg.stranger, tg.failure = true, nil, Failure{}
}

// Reconnect ends the connections with a server, in both directions. Both sides greet each other again.
func (t *Transport) Reconnect(server uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for c, id := range t.mu.inbound { // order: all are closed
		if id == server {
			c.Close()
		}
	}
	if l := t.mu.links[server]; l != nil {
		l.hangUp()
	}
}

// DialOnly dials the addresses and stops dialing all others, except those of DialEach. An address that carries a
// connection stays until that ends.
func (t *Transport) DialOnly(addresses []string) {
	for _, address := range addresses {
		t.Dial(address)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for e, tg := range t.mu.targets { // order: each is handled alone
		if !e.ip.IsValid() && tg.lanes.Load() == 0 && !slices.Contains(addresses, e.address) {
			tg.cancel()
			delete(t.mu.targets, e)
		}
	}
}

// Calling reports whether a server has a connection to this one.
func (t *Transport) Calling(server uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.answers[server] > 0
}

// An address that led back to this server is tried several more times, because it may lead to other servers too. After
// that only a host name is retried, slowly: its DNS record may be stale or still incomplete.
const (
	selfMax       = 6
	selfAgain     = redialMax / 4
	selfNameAgain = 5 * time.Second
)

// keep connects one lane to one address again and again.
func (t *Transport) keep(ctx context.Context, tg *target, lane Lane) {
	wait, selves := redialMin, 0
	for ctx.Err() == nil {
		began := time.Now()
		err := t.connect(ctx, tg, lane)
		if errors.Is(err, errSelf) {
			t.answered(tg, t.opts.Server)
			wait = selfAgain
			selves++
			if selves >= selfMax {
				if _, err := netip.ParseAddrPort(tg.dialed()); err == nil {
					return
				}
				wait = selfNameAgain
			}
		}
		if lane == LaneRaft && errors.Is(err, syscall.ECONNREFUSED) {
			t.refused(tg)
		}
		if time.Since(began) > redialMax {
			wait = redialMin
		}
		if _, ok := errors.AsType[*stranger](err); ok {
			wait = strangerAgain
		}
		select {
		case <-ctx.Done():
		case <-time.After(wait):
			wait = min(2*wait, redialMax)
		case <-tg.hurry[lane]:
			wait = redialMin
		}
	}
}

// refused reports a server as dead if the address at which it was last connected refuses connections. A refusal at
// any other address says nothing about the server, which may have moved.
func (t *Transport) refused(tg *target) {
	t.mu.Lock()
	l := t.mu.links[tg.server.Load()]
	t.mu.Unlock()
	if l == nil {
		return
	}
	l.events.Lock()
	defer l.events.Unlock()
	l.mu.Lock()
	dead := l.via == tg && l.end[LaneRaft] == nil
	l.mu.Unlock()
	if dead {
		t.handler.Down(l.server, true)
	}
}

// greeted records that a server has connected to this one: it is there, so a dialer that waits before it tries it
// again need not. Until this one is connected too it can not answer.
func (t *Transport) greeted(server uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, tg := range t.mu.targets { // order: each is notified independently
		if id := tg.server.Load(); id != 0 && id != server {
			continue
		}
		for _, hurry := range tg.hurry {
			loop.Wake(hurry)
		}
	}
}

// connect makes one connection and drives it until it ends.
func (t *Transport) connect(ctx context.Context, tg *target, lane Lane) error {
	conn, err := t.opts.Dial(ctx, tg.dialed())
	if err != nil {
		t.dialFailed(tg, err)
		return err
	}
	defer conn.Close()
	raw := conn // What is around it below is made while somebody else may close it.
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	defer stop()
	if plain := rawio.Wrap(conn); plain != nil {
		conn = plain
	}
	if t.opts.TLS != nil {
		cfg := t.opts.TLS().Clone()
		if cfg.ServerName == "" {
			cfg.ServerName, _, _ = net.SplitHostPort(tg.address)
		}
		conn = dialTLS(conn, cfg)
	}
	conn.SetDeadline(time.Now().Add(helloTimeout))
	own := t.helloTo(tg.address, lane)
	if err := writeHello(conn, own); err != nil {
		if strangerBehindTLS(err) {
			s := t.ask(ctx, tg.dialed())
			t.meet(tg, s)
			return s
		}
		t.handshakeFailed(tg, err)
		return err
	}
	r := newReader(conn)
	h, err := r.hello()
	if s, ok := errors.AsType[*stranger](err); ok {
		t.meet(tg, s)
		return s
	}
	if err != nil {
		t.handshakeFailed(tg, err)
		return err
	}
	h.locate(raw)
	h.Dialed, h.DialedIP, h.Configured = tg.address, tg.ip, own.Configured
	if h.Server == t.opts.Server {
		return errSelf
	}
	if h.Refused != "" {
		t.warn("Peer refused this server", "server", h.Name, "address", tg.dialed(), "error", h.Refused)
		t.recordFailure(tg, fmt.Sprintf("server %q at this address refuses the connection: %s", h.Name, h.Refused), true)
		t.handler.Refused(h)
		return errors.New(h.Refused)
	}
	if h.Lane != lane || h.Cluster != t.opts.Cluster {
		err = fmt.Errorf("the handshake reply from %s is for cluster %q and lane %v, expected cluster %q and lane %v",
			tg.address, h.Cluster, h.Lane, t.opts.Cluster, lane)
	} else {
		err = t.handler.Greet(h) // Check every lane, because two processes may claim the same id.
	}
	if err != nil {
		t.handshakeFailed(tg, err)
		return err
	}
	t.answered(tg, h.Server)
	return t.drive(ctx, tg, conn, r, t.linkTo(h.Server), lane)
}

func (t *Transport) linkTo(server uint64) *link {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.mu.links[server]
	if l == nil {
		l = &link{server: server, window: newWindow()}
		for i := range l.lanes {
			l.lanes[i] = newOutbox(laneBytesMax[i])
		}
		t.mu.links[server] = l
	}
	return l
}

// drive writes what waits in the lane's outbox, and pings, until the connection fails. The peer
// answers pings on the same connection: one that is silent for long is as good as gone.
func (t *Transport) drive(ctx context.Context, tg *target, conn net.Conn, r *reader, l *link, lane Lane) error {
	o, w := l.lanes[lane], l.window
	conn.SetDeadline(time.Time{}) // That of the greeting.
	ctx, end := context.WithCancel(ctx)
	defer end()
	if freed, ok := t.claim(tg, conn, l, lane, w, end); !ok {
		// Two addresses lead to the same server: one connection is enough while it lives.
		select {
		case <-ctx.Done():
		case <-freed:
		case <-time.After(redialMax):
		}
		return errors.New("connected already")
	}
	defer t.release(tg, l, lane)
	silent := make(chan error, 1)
	var pongs sync.WaitGroup
	pongs.Go(func() {
		for {
			conn.SetReadDeadline(time.Now().Add(silenceMax))
			_, payload, err := r.frame()
			if err != nil {
				silent <- err
				return
			}
			if echo, arrived, ok := decodePong(payload); ok {
				if lane == LaneRaft {
					l.rtt.Store(int64(w.now() - echo.sent))
				}
				o.confirm(echo, arrived)
			}
		}
	})
	defer pongs.Wait() // A late pong must not reach the lane's next connection.
	defer conn.Close()
	ping := time.NewTicker(pingEvery)
	defer ping.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-silent:
			return err
		case <-ping.C:
			o.ping()
		case <-o.wake:
			// A goroutine that is about to send more does so first.
			runtime.Gosched()
			o.offer()
		}
		if err := o.write(conn); err != nil {
			return err
		}
	}
}

// claim makes the outbox take frames for this connection. If another connection has the lane, claim returns a channel
// that is closed when that one ends.
func (t *Transport) claim(tg *target, conn net.Conn, l *link, lane Lane, w *window, end context.CancelFunc) (freed <-chan struct{}, ok bool) {
	l.events.Lock()
	defer l.events.Unlock()
	if !l.lanes[lane].begin(conn, w) {
		return l.freed[lane], false
	}
	tg.lanes.Add(1)
	l.freed[lane] = make(chan struct{})
	l.mu.Lock()
	l.end[lane] = end
	if lane == LaneRaft {
		l.via = tg
	}
	l.alive++
	up := l.alive == int(laneCount)
	l.mu.Unlock()
	if up {
		t.handler.Up(l.server)
	}
	return nil, true
}

func (t *Transport) release(tg *target, l *link, lane Lane) {
	l.events.Lock()
	defer l.events.Unlock()
	l.lanes[lane].end()
	tg.lanes.Add(-1)
	close(l.freed[lane])
	l.mu.Lock()
	l.end[lane] = nil
	was := l.alive == int(laneCount)
	l.alive--
	l.mu.Unlock()
	if was && t.ctx.Err() == nil {
		t.handler.Down(l.server, false)
	}
}

// reader reads frames from a connection.
type reader struct{ r *bufio.Reader }

// newReader starts with a small buffer: a connection that this server dialled or refused brings only a greeting and pongs.
func newReader(conn net.Conn) *reader { return &reader{bufio.NewReader(conn)} }

// respond prepares an accepted connection for traffic. Once the small buffer is drained, reads bypass it.
func (r *reader) respond(conn net.Conn, origin time.Time) *responder {
	pongs := &responder{conn: conn, from: r.r, origin: origin, ponged: time.Now()}
	r.r = bufio.NewReaderSize(pongs, 64<<10)
	return pongs
}

func (r *reader) frame() (Kind, []byte, error) { return readFrame(r.r, frameBytesMax) }

// next is frame, except that it lends the payload of a buffered KindMessage until the next read.
func (r *reader) next() (kind Kind, payload []byte, lent bool, err error) {
	if payload, ok := lendFrame(r.r, KindMessage); ok {
		return KindMessage, payload, true, nil
	}
	kind, payload, err = r.frame()
	return kind, payload, false, err
}

// ready reports whether the next frame is here already, so that reading it does not wait.
func (r *reader) ready() bool {
	n := r.r.Buffered()
	if n < frameHeader {
		return false
	}
	h, err := r.r.Peek(frameHeader)
	return err == nil && uint64(n) >= frameHeader+uint64(binary.LittleEndian.Uint32(h))
}

func (r *reader) hello() (h Hello, err error) {
	if s := r.stranger(); s != nil {
		return h, s
	}
	// Before its greeting a peer is unauthenticated: nothing large is read from it.
	kind, payload, err := readFrame(r.r, helloBytesMax)
	if err != nil {
		return h, err
	}
	if kind != kindHello {
		return h, errors.New("the first frame is not a handshake")
	}
	return h, json.Unmarshal(payload, &h)
}

func writeHello(conn net.Conn, h Hello) error {
	b, err := json.Marshal(h)
	if err != nil {
		return err
	}
	_, err = conn.Write(appendFrame(nil, kindHello, func(dst []byte) []byte { return append(dst, b...) }))
	return err
}
