package cluster

import (
	"net"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// A server without streams is in the cluster for the messages of its clients alone. It meets the
// others and is met, and takes no part in what is stored: it founds and joins nothing, votes on
// nothing, and keeps nothing, so that its id is a new one at each start.

// startMessages is the Start of such a server.
func (p *peers) startMessages(h peer.Handler) (err error) {
	p.host.setIdentity(identity{server: randomID()})
	return p.listen(h)
}

// listen opens the transport and begins to look for the other servers.
func (p *peers) listen(h peer.Handler) (err error) {
	o := p.host.opts
	if p.transport, err = peer.Listen(peer.Options{
		Cluster: o.Route.Cluster, Server: p.host.ServerID(), Name: o.Name, Listen: o.Route.Listen,
		User: o.Route.User, Password: o.Route.Password, Login: o.Route.Login, TLS: o.Route.TLS, Logger: o.Logger,
		ListenOn: o.Route.ListenOn, Dial: o.Route.Dial,
	}, h); err != nil {
		return err
	}
	o.Logger.Info("Listening for route connections on " + o.shownRoute(p.transport.Addr()))
	p.transport.Accept() // Now that handlers find the transport.
	for _, address := range p.seeds() {
		p.transport.Dial(address)
	}
	p.host.Go(p.addresses.run)
	return nil
}

// RouteAddr is where other servers connect, nil for a server of its own and before Start.
func (p *peers) RouteAddr() net.Addr {
	if p.transport == nil {
		return nil
	}
	return p.transport.Addr()
}

// messagesOnly reports whether a server that was met is one without streams.
func (p *peers) messagesOnly(server uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.extra[server].MessagesOnly
}
