package peers

import (
	"net"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// A server without streams is in the cluster for the messages of its clients alone. It meets the
// others and is met, and takes no part in what is stored: it founds and joins nothing, votes on
// nothing, and keeps nothing, so that its id is a new one at each start.

// StartMessages starts a server without JetStream. It has no data directory, so it gets a new random id at each start.
func (p *Peers) StartMessages(h peer.Handler) (err error) {
	p.host.SetIdentity(host.Identity{Server: host.RandomID()})
	return p.Listen(h)
}

// Listen opens the transport and starts to dial the other servers.
func (p *Peers) Listen(h peer.Handler) (err error) {
	o := p.host.Options
	if p.Transport, err = peer.Listen(peer.Options{
		Cluster: o.Route.Cluster, Server: p.host.ServerID(), Name: o.Name, Listen: o.Route.Listen,
		Login: o.Route.Login, TLS: o.Route.TLS, Logger: o.Logger, Routes: p.Seeds,
		ListenOn: o.Route.ListenOn, Dial: o.Route.Dial, Resolve: o.Route.Resolve,
	}, h); err != nil {
		return err
	}
	o.Logger.Info("Listening for route connections on " + o.ShownRoute(p.Transport.Addr()))
	p.Transport.Accept() // Accept only now, because the handlers use p.Transport.
	for _, address := range p.Seeds() {
		p.Transport.Dial(address)
	}
	p.host.Go(p.addresses.run)
	return nil
}

// RouteAddr is where other servers connect, nil for a server of its own and before Start.
func (p *Peers) RouteAddr() net.Addr {
	if p.Transport == nil {
		return nil
	}
	return p.Transport.Addr()
}

// LacksJetStream reports whether a server announced in its handshake that it runs without JetStream.
func (p *Peers) LacksJetStream(server uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.extra[server].MessagesOnly
}
