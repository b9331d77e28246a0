package server

import (
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

var _ broker.Dismissible = (*conn)(nil)

// Dismiss implements broker.Dismissible.
func (c *conn) Dismiss(why broker.Dismissal) {
	switch why {
	case broker.DismissSessionEnded:
		c.end(SessionEnded)
	case broker.DismissSlow:
		c.leave(ServerSlow)
	default:
		c.end(ServerIsolated)
	}
}

// LimitPingInterval implements broker.Dismissible.
func (c *conn) LimitPingInterval(limit time.Duration) {
	before := c.pingInterval()
	c.pingLimit.Store(int64(limit))
	if c.pingInterval() < before {
		c.timers.startPings(limit, c.pingDue)
	}
}

func (c *conn) pingInterval() time.Duration {
	interval := c.srv.options().PingInterval
	if limit := time.Duration(c.pingLimit.Load()); limit > 0 {
		return min(interval, limit)
	}
	return interval
}

// SetIsolated records whether this server is cut off from the majority. An isolated server does not advertise its own
// URLs, so that a client that it disconnects does not come back through another of its addresses.
func (s *Server) SetIsolated(isolated bool) {
	s.mu.Lock()
	s.mu.isolated = isolated
	s.mu.Unlock()
	s.broadcastInfo()
}

// SetExcluded records whether this server is outside its cluster. It then disconnects and refuses all clients but those of
// the system account, which may be examining or removing it.
func (s *Server) SetExcluded(excluded bool) {
	s.excluded.Store(excluded)
	if !excluded {
		return
	}
	for _, c := range s.connections() {
		if c.turnedAway() {
			c.note(ServerExcluded) // Further requests could reach the wrong cluster, so stop reading.
			c.leave(ServerExcluded)
		}
	}
}

func (c *conn) turnedAway() bool {
	a := c.client.Account()
	return c.srv.excluded.Load() && a != nil && a != c.srv.broker.System()
}

// refuseExcluded ends a login so that the client tries its next server. During a login, the JavaScript clients ignore both
// an error and the end of the connection until their timeout of 20 s, so they get the PONG that they wait for instead.
func (c *conn) refuseExcluded() {
	switch c.connect.Lang {
	case "nats.js", "nats.ws", "nats.deno":
		c.client.Send(nil, wire.Pong)
		c.end(ServerExcluded)
	default:
		c.fail(errExcluded, ServerExcluded)
	}
}
