package node

import (
	"net"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/config"
)

// boundPorts holds the ports that the listeners opened. They differ from the configured ones only if those are -1,
// which selects a random port.
type boundPorts struct {
	monitor, cluster, leaf, webSocket boundPort
}

type boundPort struct{ number atomic.Int32 }

func (p *boundPort) set(a net.Addr) { p.number.Store(int32(listenPort(a))) }

// resolve replaces config.PortRandom with the actual port, once the listener is open.
func (p *boundPort) resolve(port *int) {
	if n := int(p.number.Load()); *port == config.PortRandom && n != 0 {
		*port = n
	}
}

// reportedConfig returns the configuration with the actual ports, for monitoring.
func (n *node) reportedConfig() *config.Config {
	c := *n.cfg.Load()
	n.bound.monitor.resolve(&c.Monitor.Port)
	n.bound.monitor.resolve(&c.Monitor.HTTPSPort)
	n.bound.cluster.resolve(&c.Cluster.Port)
	n.bound.leaf.resolve(&c.LeafNodes.Port)
	n.bound.webSocket.resolve(&c.WebSocket.Port)
	return &c
}
