package node

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/auth/operator"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/routes"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// clientStats shows the client front end to the monitor.
type clientStats struct {
	front *server.Server
	cfg   func() *config.Config
	node  *node
}

func (f clientStats) Addresses() monitor.Addresses {
	return monitor.Addresses{Host: f.cfg().Host, Port: listenPort(f.front.Addr()), ConnectURLs: f.front.ConnectURLs()}
}

func (f clientStats) Traffic() monitor.Traffic {
	out := monitor.Traffic{Totals: f.front.Totals()}
	out.SubscriptionInserts, out.SubscriptionRemoves, out.SubscriptionLookups = f.node.broker.SubscriptionCounts()
	for _, one := range f.node.leaf.Totals() { // order: a sum
		l := &out.Leaf
		l.InMsgs, l.InBytes, l.OutMsgs, l.OutBytes = l.InMsgs+one.InMsgs, l.InBytes+one.InBytes, l.OutMsgs+one.OutMsgs, l.OutBytes+one.OutBytes
		l.SlowConsumers, l.StaleConnections = l.SlowConsumers+one.SlowConsumers, l.StaleConnections+one.StaleConnections
	}
	if f.node.routes != nil {
		for _, one := range f.node.cluster.PeerTraffic() { // order: a sum
			out.RouteInMsgs, out.RouteInBytes = out.RouteInMsgs+one.InFrames, out.RouteInBytes+one.InBytes
			out.RouteOutMsgs, out.RouteOutBytes = out.RouteOutMsgs+one.OutFrames, out.RouteOutBytes+one.OutBytes
		}
	}
	return out
}

func (f clientStats) Open() []server.ConnInfo { return f.front.Connections(false) }

func (f clientStats) Closed() []server.ConnInfo { return f.front.Closed() }

// Subs implements monitor.Clients.
func (f clientStats) Subs(id uint64) []server.SubInfo {
	c, _ := f.front.Connection(id, true)
	return c.Subs
}

// accountStats shows the broker's accounts to the monitor.
type accountStats struct {
	broker *broker.Broker
	front  *server.Server
	cfg    func() *config.Config
	signed func() *operator.Accounts // nil without operator mode
	leaves *leafNodes
}

// Names are those of all accounts, also of those that nobody has used yet.
func (f accountStats) Names() []string {
	c := f.cfg()
	names := make(map[string]bool)
	if s := f.signed(); s != nil {
		for _, name := range s.Names() {
			names[name] = true
		}
	}
	for _, a := range f.broker.Accounts() {
		if a.Name() == config.DefaultSystemAccount && c.SystemAccount != a.Name() && c.Account(a.Name()) == nil {
			continue // The broker has it in any case; here another one is the system account.
		}
		names[a.Name()] = true
	}
	return slices.Collect(maps.Keys(names))
}

// Account implements monitor.Accounts.
func (f accountStats) Account(name string) (monitor.Account, bool) {
	out := monitor.Account{Name: name}
	a := f.broker.Lookup(name)
	if a != nil {
		out.Subscriptions = a.Subscriptions()
	}
	c := f.cfg()
	if s := f.signed(); s != nil && s.Known(name) != nil {
		one := s.Known(name)
		out.Claims, out.JWT, out.Since = one.Claims, one.Token, one.Since
		out.JetStream = c.JetStream.Enabled && one.Claims.Limits.IsJSEnabled()
	} else if a == nil {
		return out, false
	} else if configured := c.Account(name); configured != nil {
		out.JetStream = c.JetStream.Enabled && configured.JetStream != nil
	}
	t, l := f.front.AccountTotals(name), f.leaves.Totals()[name]
	out.Connections, out.TotalConnections, out.SlowConsumers = t.Connections, t.TotalConnections, t.SlowConsumers+l.SlowConsumers
	out.SentMsgs, out.SentBytes = t.OutMsgs+l.OutMsgs, t.OutBytes+l.OutBytes
	out.ReceivedMsgs, out.ReceivedBytes = t.InMsgs+l.InMsgs, t.InBytes+l.InBytes
	return out, true
}

// Shared implements monitor.Accounts.
func (f accountStats) Shared(name string) monitor.Shared {
	c := f.cfg()
	if s := f.signed(); s != nil {
		a := s.Known(name)
		if a == nil {
			return monitor.Shared{}
		}
		works, _, _, _ := s.Sharing()
		says, mapped := a.Shares()
		return shared(says, works[name], mapped)
	}
	a := c.Account(name)
	if a == nil {
		return monitor.Shared{}
	}
	says := sharing(c)[name]
	return shared(says, says, mappings(a))
}

// routeStats shows the connections to other servers. They are kept by both sides, so each counts as
// solicited here; a server that is silent is not among them, so each was active just now.
func routeStats(c *cluster.Cluster, interest *routes.Routes) []monitor.Route {
	var out []monitor.Route
	traffic := c.PeerTraffic()
	for _, l := range c.PeerLinks() {
		t := traffic[l.Server]
		r := monitor.Route{
			ID: l.Server, RemoteID: fmt.Sprintf("%016x", l.Server), RemoteName: l.Name,
			Solicited: true, Configured: l.Configured, Start: l.Since, LastActivity: time.Now(),
			RTT: t.RTT, Pending: t.Pending, InMsgs: t.InFrames, InBytes: t.InBytes, OutMsgs: t.OutFrames, OutBytes: t.OutBytes,
			NumSubs: interest.CountSubscriptions(l.Server),
			Subs: func() (all []monitor.RouteSub) {
				for _, s := range interest.Subscriptions(l.Server) {
					all = append(all, monitor.RouteSub(s))
				}
				return all
			},
		}
		if host, port, err := net.SplitHostPort(l.Route); err == nil {
			r.IP = host
			r.Port, _ = strconv.Atoi(port)
		}
		out = append(out, r)
	}
	return out
}
