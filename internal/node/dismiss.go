package node

import (
	"github.com/cleatkv/cleat/internal/jetstream/dismiss"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
)

// startCluster starts the cluster and the dismiss.Service, which disconnects clients that are cut off or have lost
// their session. The caller must call stop before it stops the cluster.
func (n *node) startCluster() (stop func() error, err error) {
	o := dismiss.Options{Broker: n.broker, Cluster: n.cluster, Peers: n.cluster, Logger: n.log.Logger}
	o.KeepRequesters = func() bool { return n.cfg.Load().KeepRequestClients }
	if n.routes != nil {
		o.Isolated = func(isolated bool) {
			n.routes.SetIsolated(isolated)
			n.front.SetIsolated(isolated)
		}
	}
	var d *dismiss.Service
	closePresence := func() {}
	if n.streams != nil {
		d = n.streams.Dismissing(o)
	} else {
		d, closePresence = dismiss.New(o), lease.ServePresence(n.broker, n.cluster.ServeRequests).Close
	}
	if err := n.cluster.Start(); err != nil {
		closePresence()
		return nil, err
	}
	d.Start()
	return func() error {
		d.Close()
		closePresence()
		return nil
	}, nil
}
