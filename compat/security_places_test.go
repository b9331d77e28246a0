package compat

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// TLS in the places where clients do not connect, or not directly.
func init() {
	const files = `cert_file: "{{DIR}}/server.pem", key_file: "{{DIR}}/server.key", ca_file: "{{DIR}}/ca.pem"`
	setups = append(setups, setup{
		name: "TLS for WebSocket",
		prepare: func(t *testing.T, dir string) map[string][]nats.Option {
			named := certificates(t, dir)
			address := freeAddress(t)
			writeFile(t, dir, "ws.conf", "listen: "+address)
			for who, options := range named {
				named[who] = append(options, func(o *nats.Options) error {
					o.Servers = []string{"wss://" + address}
					return nil
				})
			}
			named["distrusts"] = named["trusts"][1:]
			return named
		},
		config: `websocket { include "ws.conf", tls { ` + files + `, verify: true } }`,
		checks: `
			distrusts  connect    = refused
			trusts     connect    = refused
			forged     connect    = refused
			shows      create b   = ok`,
	}, setup{
		name: "TLS for monitoring",
		attend: func(t *testing.T, dir string) (map[string][]nats.Option, func(*process.Server)) {
			named := certificates(t, dir)
			address := freeAddress(t)
			pin := sha256.Sum256(certificate(t, dir, "app").RawSubjectPublicKeyInfo)
			writeFile(t, dir, "pins.conf", fmt.Sprintf("pinned_certs: [%x]", pin))
			writeFile(t, dir, "https.conf", "http: \"127.0.0.1:0\"\nhttps: \""+address+"\"")
			return named, func(*process.Server) {
				trusting, err := peerConfig(dir, "app")
				must(t, err)
				trusting.Certificates = nil // Who looks needs none, also where clients do.
				for _, c := range []struct {
					url string
					tls *tls.Config
					ok  bool
				}{{"https://", trusting, true}, {"https://", nil, false}, {"http://", nil, false}} {
					client := &http.Client{Transport: &http.Transport{TLSClientConfig: c.tls}, Timeout: wait}
					defer client.CloseIdleConnections()
					text := ""
					answer, err := client.Get(c.url + address + "/varz")
					if err == nil {
						b, _ := io.ReadAll(answer.Body)
						answer.Body.Close()
						text = string(b)
					}
					if ok := strings.Contains(text, `"server_id"`); ok != c.ok {
						t.Errorf("%s, trusting %v: %v %.80s", c.url, c.tls != nil, err, text)
					}
				}
			}
		},
		config: `include "https.conf"
		tls { ` + files + `, verify: true, include "pins.conf" }`,
		checks: `
			trusts   connect    = refused
			unknown  connect    = refused
			shows    create b   = ok`,
	}, setup{
		name:   "TLS between servers",
		attend: secondServer,
		config: `include "cluster.conf"`,
		checks: `
			a:pw     create b          = ok
			a:pw     put b k both      = ok
			a:pw     get b k           = both`,
	}, setup{
		name:   "TLS between servers, with OCSP stapling",
		attend: secondServerWithStatus,
		config: `include "cluster.conf"`,
		checks: `
			a:pw     create b          = ok`,
	})
}

// secondServer forms a cluster with the server under test. Nobody else is let in.
func secondServer(t *testing.T, dir string) (map[string][]nats.Option, func(*process.Server)) {
	certificates(t, dir)
	return clusterOfTwo(t, dir, "", "forged")
}

// secondServerWithStatus refuses, likewise, those who do not show that their certificate is good.
func secondServerWithStatus(t *testing.T, dir string) (map[string][]nats.Option, func(*process.Server)) {
	withResponder(t, dir)
	return clusterOfTwo(t, dir, "ocsp { mode: always }", "good")
}

// clusterOfTwo has servers with streams, which are there only when the two have found each other. The stranger's certificate is not
// good enough for them.
func clusterOfTwo(t *testing.T, dir, more, stranger string) (map[string][]nats.Option, func(*process.Server)) {
	routes := []string{freeAddress(t), freeAddress(t)}
	config := func(i int) string {
		return fmt.Sprintf(`%s
		server_name: s%d
		authorization { user: a, password: pw }
		cluster { name: C, listen: %q, routes: ["nats://%s", "nats://%s"]
			tls { cert_file: "%s/server.pem", key_file: "%[6]s/server.key", ca_file: "%[6]s/ca.pem", timeout: 5 } }`,
			more, i, routes[i], routes[0], routes[1], dir)
	}
	writeFile(t, dir, "cluster.conf", config(0))
	return nil, func(s *process.Server) {
		second, err := process.OpenCommand(t.TempDir(), config(1), s.Command)
		must(t, err)
		t.Cleanup(func() { second.Close() })
		eventually(t, "the servers have formed a cluster", func() bool {
			nc, err := nats.Connect(s.URL(), nats.UserInfo("a", "pw"))
			if err != nil {
				return false
			}
			defer nc.Close()
			m, err := nc.Request("$JS.API.INFO", nil, time.Second)
			return err == nil && !strings.Contains(string(m.Data), `"error"`)
		})
		if _, err := certificateAt(dir, stranger, routes[0], false); err == nil {
			t.Error("a stranger is let in as a server")
		}
	}
}
