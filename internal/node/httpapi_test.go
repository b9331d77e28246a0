package node

import (
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// Older versions ignored an earlier kv block, so its address must not keep an upgraded server from starting.
func TestBusyHTTPAddressOfAnEarlierKVBlockStopsNoStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.adjust = func(_ int, w *World) {
			w.ListenOn = func(address string) (net.Listener, error) {
				if address == "10.0.0.1:8223" {
					return nil, syscall.EADDRINUSE
				}
				return c.wires.Listen(address)
			}
		}
		c.startStandalone(1, "kv { http: \"10.0.0.1:8223\" }\nkv {}")
		time.Sleep(time.Second)
		if log := c.logged(); !strings.Contains(log, "The HTTP API is disabled") {
			t.Fatalf("the log does not report the address:\n%s", log)
		}
		c.connect(1)
	})
}
