package dismiss

import (
	"maps"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/progress"
)

// A sidelined server (see package progress) still serves requests by forwarding them, so it refuses none. It only
// disconnects the clients that another server would serve better.

const (
	// drainAfter is how long the server must be sidelined before clients move. Leaders and watchers move first.
	drainAfter = 2 * time.Second
	// drainStay is how long a connection stays that was opened during the drain. Its client may know no other server.
	drainStay = time.Minute
)

// drain is the state of a sidelined server.
type drain struct {
	from       time.Time               // when clients begin to move
	requesters map[*broker.Client]bool // since the last check; guarded by Service.mu
	leaving    map[*broker.Client]bool // dismissed, but still waiting for their last replies
}

func (d *drain) due(c *broker.Client, now time.Time) bool {
	return !now.Before(d.from) && c.Dismissible() != nil && (c.Opened().Before(d.from) || now.Sub(c.Opened()) >= drainStay)
}

// noteRequester records a client whose request another server would have served better. cs may be nil.
func (s *Service) noteRequester(d *drain, m *broker.Msg, cs *cluster.Stream) {
	if cs != nil && !cs.IsLeader() && d.due(m.Client, time.Now()) && s.moves(m.Client, kindOf(m.Client, m.Subject, m.Data), m.Reply) {
		s.mu.Lock()
		defer s.mu.Unlock()
		d.requesters[m.Client] = true
	}
}

// drainClients disconnects the requesters and watchers of streams that other servers lead, while this server is
// sidelined. Clients with a session stay, because a reconnect could cost them their ephemeral keys.
func (s *Service) drainClients(p progress.Server, now time.Time) {
	d := s.drain.Load()
	switch {
	case !p.Sidelined:
		s.drain.Store(nil)
		return
	case d == nil:
		s.drain.Store(&drain{from: now.Add(drainAfter), requesters: make(map[*broker.Client]bool), leaving: make(map[*broker.Client]bool)})
		return
	case p.Recovering:
		return
	}
	s.mu.Lock()
	clients := d.requesters
	d.requesters = make(map[*broker.Client]bool)
	s.mu.Unlock()
	for _, cs := range s.opts.Cluster.Streams() {
		if cs.IsLeader() {
			continue
		}
		for _, address := range s.opts.Watchers(cs) {
			for _, c := range s.opts.Broker.Account(cs.Account()).ClientsAt(address) {
				clients[c] = true
			}
		}
	}
	maps.DeleteFunc(d.leaving, func(c *broker.Client, _ bool) bool { return c.Dismissible() == nil })
	closed := 0
	for c := range clients { // order: each is independent
		if conn := c.Dismissible(); conn != nil && !d.leaving[c] && d.due(c, now) && !s.hasSession(c) {
			conn.Dismiss(broker.DismissSlow)
			d.leaving[c] = true
			closed++
		}
	}
	if closed > 0 {
		s.opts.Logger.Warn("Disconnected clients, because this server is not keeping up", "clients", closed)
	}
}

func (s *Service) hasSession(c *broker.Client) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clients[c] != nil && len(s.clients[c].sessions) > 0
}
