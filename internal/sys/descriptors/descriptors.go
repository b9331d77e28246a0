// Package descriptors keeps some of the process's file descriptors for its own files.
//
// A server that has none left can not make the next segment of its log, and has to stop; and anybody can take them from
// it by connecting. So the listeners of a server refuse connections when only the reserve is left. A connected client
// already is served on.
package descriptors

import (
	"log/slog"
	"net"
	"sync"
	"time"
)

// The number of descriptors kept in reserve: a fraction of all, within bounds.
const (
	reservePart = 4
	reserveMin  = 32
	reserveMax  = 4096
	sayEvery    = time.Minute
)

// Guard refuses connections when descriptors run out.
type Guard struct {
	logger *slog.Logger
	limit  func() uint64 // of descriptors; 0: unknown

	mu      sync.Mutex
	refused int // since that was said
	said    time.Time
}

// NewGuard makes a guard of this process's descriptors.
func NewGuard(logger *slog.Logger) *Guard { return &Guard{logger: logger, limit: limit} }

// Listen opens a listener.
type Listen func(address string) (net.Listener, error)

// Clients and Peers guard the listeners that listen opens. Other servers get half of the reserve too: without them
// nothing can be acknowledged.
func (g *Guard) Clients(listen Listen) Listen { return g.keeping(reserve, listen) }
func (g *Guard) Peers(listen Listen) Listen {
	return g.keeping(func(all uint64) uint64 { return reserve(all) / 2 }, listen)
}

func (g *Guard) keeping(kept func(all uint64) uint64, listen Listen) Listen {
	return func(address string) (net.Listener, error) {
		l, err := listen(address)
		if err != nil {
			return nil, err
		}
		return &listener{l, g, kept}, nil
	}
}

// listener drops connections for which there is no room.
type listener struct {
	net.Listener
	guard *Guard
	kept  func(all uint64) uint64
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || !l.guard.refuses(c, l.kept) {
			return c, err
		}
		c.Close()
	}
}

// refuses reports whether a new connection takes what is kept. The system gives out the lowest number that is free, so a
// high one means that about as many are in use.
func (g *Guard) refuses(c net.Conn, kept func(all uint64) uint64) bool {
	fd, ok := number(c)
	all := g.limit()
	if !ok || all == 0 || fd < all-min(kept(all), all) {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refused++
	if now := time.Now(); now.Sub(g.said) >= sayEvery {
		g.logger.Error("Refusing connections: too many open files; raise ulimit -n, or LimitNOFILE in the systemd unit",
			"refused", g.refused, "client", c.RemoteAddr(), "limit", all)
		g.said, g.refused = now, 0
	}
	return true
}

func reserve(all uint64) uint64 { return min(max(all/reservePart, reserveMin), reserveMax) }
