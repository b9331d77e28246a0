package node

import (
	"net/url"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/config"
)

// Certificates can change in all places. What cannot is named as the configuration names it.
func TestUnreloadable(t *testing.T) {
	load := func(change func(*config.Config)) *config.Config {
		c := &config.Config{TLS: &config.TLS{CertFile: "a"}}
		c.Cluster.TLS, c.WebSocket.TLS = &config.TLS{CertFile: "a"}, &config.TLS{CertFile: "a"}
		change(c)
		return c
	}
	for want, change := range map[string]func(*config.Config){
		"": func(c *config.Config) {
			c.Cluster.Routes = []*url.URL{{Host: "a"}}
			c.TLS, c.Cluster.TLS, c.WebSocket.TLS = nil, &config.TLS{CertFile: "b", CAFile: "b"}, &config.TLS{CertFile: "b", Verify: true}
		},
		"cluster tls":      func(c *config.Config) { c.Cluster.TLS = nil },
		"cluster":          func(c *config.Config) { c.Cluster.Name = "other" },
		"kv transfer_rate": func(c *config.Config) { c.Cluster.TransferRate = 1 },
		"websocket tls":    func(c *config.Config) { c.WebSocket.TLS = nil },
		"websocket":        func(c *config.Config) { c.WebSocket.SameOrigin = true },
		"kv console":       func(c *config.Config) { c.Monitor.Console = config.ConsoleOn },
		"kv min_replicas":  func(c *config.Config) { c.KV.MinReplicas = 3 },
		"kv log_format":    func(c *config.Config) { c.Log.Format = config.LogFormatJSON },
		"server_name":      func(c *config.Config) { c.ServerName = "other" },
	} {
		err := CheckReload(load(func(*config.Config) {}), load(change))
		got := ""
		if err != nil {
			got, _, _ = strings.Cut(strings.TrimPrefix(err.Error(), "config reload not supported for "), ",")
		}
		if got != want {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
