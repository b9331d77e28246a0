package node

import (
	"net"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/config"
)

// exposedListeners returns the addresses beyond loopback at which a server without users accepts clients.
func exposedListeners(c *config.Config) (addresses []string) {
	if c.AuthRequired() {
		return nil
	}
	add := func(host string, port int, hasLogin bool) {
		if port == 0 || hasLogin || loopback(host) {
			return
		}
		if port != config.PortRandom {
			host = net.JoinHostPort(strings.Trim(host, "[]"), strconv.Itoa(port))
		}
		addresses = append(addresses, host)
	}
	add(c.Host, c.Port, false)
	add(c.HTTPAPI.Host, c.HTTPAPI.Port, false)
	add(c.WebSocket.Host, c.WebSocket.Port, c.WebSocketAuth.User != "" || c.WebSocketAuth.Token != "")
	add(c.LeafNodes.Host, c.LeafNodes.Port, len(c.LeafNodes.Users) > 0)
	return addresses
}
