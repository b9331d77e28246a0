package leaf

import (
	"maps"
	"net"
	"slices"
	"time"
)

// Info describes a connection for monitoring.
type Info struct {
	ID                uint64
	Name              string // of the remote server
	Account           string
	User              string
	Start             time.Time
	Hub               bool // the remote is the hub
	Isolated          bool // the remote does not receive the interest of other leaves
	Remote            net.Addr
	RTT               time.Duration
	InMsgs, InBytes   int64
	OutMsgs, OutBytes int64
	NumSubscriptions  int // of the remote
	Subscriptions     func() []string
}

// Connections describes the established connections.
func (s *Service) Connections() (all []Info) {
	for _, c := range s.established() {
		all = append(all, c.info())
	}
	return all
}

// Disconnected describes each enabled remote that has no established connection.
func (s *Service) Disconnected() (all []string) {
	conns := s.established()
	for _, r := range s.options().Remotes {
		if !r.Disabled && !slices.ContainsFunc(conns, func(c *conn) bool { return !c.inbound() && c.dialer.remote.key() == r.key() }) {
			all = append(all, "leafnode remote "+r.URLs[0].Host+" is not connected")
		}
	}
	return all
}

func (c *conn) info() Info {
	i := Info{
		ID: c.id, Name: c.remoteName, Account: c.client.Account().Name(), Hub: c.beyond.Hub, Isolated: c.isolated,
		Remote: c.raw.RemoteAddr(), RTT: c.pinger.roundTrip(), InMsgs: c.inMsgs.Load(), InBytes: c.inBytes.Load(),
		User: c.client.User(), Start: c.opened, NumSubscriptions: c.remoteSubs.len(), Subscriptions: c.remoteSubs.subjects,
	}
	i.OutMsgs, i.OutBytes, _ = c.client.Output()
	return i
}

// report calls Options.Report: with an empty closeReason when the connection is established, and with the reason when
// it has closed.
func (c *conn) report(closeReason string) {
	if report := c.svc.options().Report; report != nil {
		report(c.info(), closeReason)
	}
}

// Totals holds the statistics of an account's leaf connections, summed over open and closed ones.
type Totals struct {
	InMsgs, InBytes, OutMsgs, OutBytes int64
	SlowConsumers, StaleConnections    int64
}

// Totals returns the counts since the server started, by account.
func (s *Service) Totals() map[string]Totals {
	s.mu.Lock()
	all, open := maps.Clone(s.mu.closed), slices.Collect(maps.Values(s.mu.conns))
	s.mu.Unlock()
	for _, c := range open {
		addTotals(all, c, "")
	}
	return all
}

// addTotals adds a connection's traffic counts to its account's totals. If the connection was closed as slow or stale,
// that is counted too.
func addTotals(all map[string]Totals, c *conn, reason string) {
	if !c.established.Load() {
		return
	}
	account := c.client.Account().Name()
	t := all[account]
	msgs, bytes, _ := c.client.Output()
	t.InMsgs, t.InBytes, t.OutMsgs, t.OutBytes = t.InMsgs+c.inMsgs.Load(), t.InBytes+c.inBytes.Load(), t.OutMsgs+msgs, t.OutBytes+bytes
	switch reason {
	case "Slow Consumer":
		t.SlowConsumers++
	case "Stale Connection":
		t.StaleConnections++
	}
	all[account] = t
}
