package node

import (
	"context"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

const exclusionEvery = 250 * time.Millisecond

// watchExclusion sends clients and leaf nodes away while this server is not a member of their cluster, because their
// watches would go stale. See cluster.Cluster.Excluded.
func (n *node) watchExclusion() error {
	if n.streams == nil || !n.cluster.Clustered() {
		return nil
	}
	excluded := false
	check := func() {
		why := n.cluster.Excluded()
		if why != nil && !excluded {
			n.log.Warn("Refusing all clients except those of the system account", "reason", why)
		} else if why == nil && excluded {
			n.log.Info("Accepting clients again")
		}
		excluded = why != nil
		n.routes.SetExcluded(excluded)
		n.front.SetExcluded(excluded)
		n.leaf.SetSuspended(excluded)
	}
	check() // Before the listeners open.
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for range loop.Every(ctx, exclusionEvery, nil) {
			check()
		}
	}()
	n.onStop(func() error { cancel(); <-stopped; return nil })
	return nil
}
