package compat

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/crypto/bcrypt"

	"github.com/cleatkv/cleat/test/process"
)

// routedServers starts servers of one cluster. block returns the rest of server i's cluster block.
func routedServers(t *testing.T, n int, block func(i int, routes []string) string) []*process.Server {
	return process.NewWrittenCluster(t, n, func(i int, s *process.Server, routes []string) string {
		// With authentication, a server counts as started before JetStream answers.
		return fmt.Sprintf("server_name: n%d\nlisten: %q\nauthorization { token: t }\ncluster { name: c, listen: %q\n%s\n}\n",
			i, s.Addr, routes[i], block(i, routes))
	})
}

// TestSecurityRouteCredentials joins a server that has the password only in its route URL, to one that has only its hash.
func TestSecurityRouteCredentials(t *testing.T) {
	t.Parallel()
	hash, err := bcrypt.GenerateFromPassword([]byte("p/w"), bcrypt.MinCost)
	must(t, err)
	servers := routedServers(t, 3, func(i int, routes []string) string {
		return []string{
			fmt.Sprintf("authorization { user: route, password: %q }", hash),
			fmt.Sprintf(`routes: ["nats://route:p%%2Fw@%s"]`, routes[0]),
			fmt.Sprintf(`routes: ["nats://route:wrong@%s"]`, routes[0]),
		}[i]
	})
	spread(t, servers[0].Connect(t, nats.Token("t")), servers[:2], nats.Token("t"))
	eventually(t, "the wrong password is refused", func() bool { return strings.Contains(servers[2].LogTail(50), "route credentials") })
}

// TestSecurityRoutePasswordRotation follows the procedure in docs/configuration.md.
func TestSecurityRoutePasswordRotation(t *testing.T) {
	t.Parallel()
	servers := routedServers(t, 2, func(_ int, routes []string) string {
		return fmt.Sprintf("authorization { user: r, password: old }\nroutes: [\"nats://r:old@%s\"]", strings.Join(routes, `", "nats://r:old@`))
	})
	nc := servers[0].Connect(t, nats.Token("t"))
	spread(t, nc, servers, nats.Token("t"))
	for _, s := range servers {
		reconfigure(t, s, "r:old@", "r:new@")
	}
	for _, s := range servers {
		text, err := os.ReadFile(filepath.Join(s.Dir, "server.conf"))
		must(t, err)
		reconfigure(t, s, string(text), strings.NewReplacer("r:new@", "r:old@", "password: old", "password: new").Replace(string(text)))
		eventually(t, "a route with only the old password is closed", func() bool { return strings.Contains(s.LogTail(50), "no longer valid") })
		spread(t, nc, servers, nats.Token("t"))
	}
	for _, s := range servers {
		reconfigure(t, s, "r:old@", "r:new@")
		if log := s.LogTail(100); strings.Contains(log, "route credentials are wrong") {
			t.Errorf("a handshake failed during the rotation:\n%s", log)
		}
	}
	reconfigure(t, servers[0], "password: new", "password: other")
	eventually(t, "the replaced password is refused", func() bool { return strings.Contains(servers[1].LogTail(50), "both directions") })
}

func TestSecurityConsoleAccessAfterReload(t *testing.T) {
	t.Parallel()
	s := process.New(t, "# users")
	reconfigure(t, s, "# users", "authorization { user: a, password: pw }")
	reconfigure(t, s, "password: pw", "password: other")
	equal(t, "log entries", strings.Count(s.LogTail(100), "Web console access changed"), 1)
}

func TestSecurityRouteCertificates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	ca.issue(t, dir, "member", "") // for localhost
	ca.sign(t, dir, "other", &x509.Certificate{
		DNSNames: []string{"other.example"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	const member = `authorization { user: "CN=member" }`
	for name, c := range map[string]struct {
		tls  string
		more [2]string
	}{
		"known URLs":        {"verify_cert_and_check_known_urls: true", [2]string{}},
		"map":               {"verify_and_map: true", [2]string{member, member}},
		"map on one server": {"verify_and_map: true", [2]string{member, ""}},
	} {
		t.Run(name, func(t *testing.T) {
			var address string
			servers := routedServers(t, 2, func(i int, routes []string) string {
				address = routes[0]
				urls := strings.ReplaceAll(strings.Join(routes, `", "nats://`), "127.0.0.1", "localhost")
				return fmt.Sprintf("routes: [\"nats://%s\"]\n%s\n%s", urls, tlsBlock(dir, "member", c.tls), c.more[i])
			})
			spread(t, servers[0].Connect(t, nats.Token("t")), servers, nats.Token("t"))

			config, err := peerConfig(dir, "other")
			must(t, err)
			config.ServerName = "localhost"
			conn, err := tls.Dial("tcp", address, config)
			if err == nil {
				defer conn.Close()
				must(t, conn.SetDeadline(time.Now().Add(wait)))
				_, err = conn.Read(make([]byte, 1))
			}
			if err == nil || !strings.Contains(err.Error(), "bad certificate") {
				t.Errorf("a certificate of the same authority for another name got: %v", err)
			}
		})
	}
}

// TestClusterRandomPorts checks that every listener takes port -1 and that the log and /varz report the actual port.
func TestClusterRandomPorts(t *testing.T) {
	t.Parallel()
	s := process.NewWrittenCluster(t, 1, func(_ int, s *process.Server, _ []string) string {
		return fmt.Sprintf(`listen: %q, http: "127.0.0.1:-1", prof_port: -1, authorization { token: t }
			cluster { listen: "127.0.0.1:-1" }
			leafnodes { listen: "127.0.0.1:-1" }
			websocket { listen: "127.0.0.1:-1", no_tls: true }`, s.Addr)
	})[0]
	eventually(t, "the server is ready", func() bool { return strings.Contains(s.LogTail(50), "Server is ready") })
	logged := func(line string) string {
		m := regexp.MustCompile(line + `\S*[: ]([1-9]\d*)\n`).FindStringSubmatch(s.LogTail(50))
		if m == nil {
			t.Fatalf("no port after %q in the log", line)
		}
		conn, err := net.Dial("tcp", "127.0.0.1:"+m[1])
		must(t, err)
		conn.Close()
		return m[1]
	}
	logged("profiling port")
	response, err := http.Get("http://127.0.0.1:" + logged("http monitor on ") + "/varz")
	must(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	must(t, err)
	var v struct {
		HTTP    json.Number `json:"http_port"`
		Cluster struct {
			Port json.Number `json:"cluster_port"`
		}
		Leaf, WebSocket struct{ Port json.Number }
	}
	must(t, json.Unmarshal(body, &v))
	equal(t, "monitoring port", v.HTTP.String(), logged("http monitor on "))
	equal(t, "cluster port", v.Cluster.Port.String(), logged("route connections on "))
	equal(t, "leaf port", v.Leaf.Port.String(), logged("leafnode connections on "))
	equal(t, "WebSocket port", v.WebSocket.Port.String(), logged("websocket clients on "))
}

// TestClusterCheckWarnsOfSplitStore checks all three places, as an ordinary user and as a system user.
func TestClusterCheckWarnsOfSplitStore(t *testing.T) {
	t.Parallel()
	s := process.NewWrittenCluster(t, 1, func(_ int, s *process.Server, _ []string) string {
		return fmt.Sprintf(`listen: %q, jetstream { store_dir: data, extension_hint: will_extend }, gateway { name: g, port: -1 }
			accounts { APP { jetstream: enabled, users: [{user: app, password: pw}] }, $SYS { users: [{user: sys, password: pw}] } }`, s.Addr)
	})[0]
	outputs := map[string]string{"log": s.LogTail(100)}
	for name, args := range map[string][]string{
		"-t":           {"server", "-t", "-c", filepath.Join(s.Dir, "server.conf")},
		"check as app": {"cluster", "check", "-s", s.URL(), "--user", "app", "--password", "pw"},
		"check as sys": {"cluster", "check", "-s", s.URL(), "--user", "sys", "--password", "pw"},
	} {
		cmd := exec.CommandContext(t.Context(), cleatBinary(t), args...)
		cmd.Env = []string{"HOME=" + t.TempDir()}
		out, _ := cmd.CombinedOutput()
		outputs[name] = string(out)
		equal(t, "exit code of "+name, cmd.ProcessState.ExitCode(), 1)
	}
	for name, text := range outputs {
		if !strings.Contains(text, "will_extend") || !strings.Contains(text, "gateway") || strings.Count(text, "same lock") != 2 {
			t.Errorf("%s does not warn of both settings:\n%s", name, text)
		}
	}
}

// TestLeafNodesEmptyDefaultDomain uses the hub's buckets from an account without JetStream, on an edge that has it.
func TestLeafNodesEmptyDefaultDomain(t *testing.T) {
	t.Parallel()
	bothEnds(t, func(t *testing.T, natsHub, natsEdge []string) {
		at := leafPort(t)
		leafServer(t, "hub", natsHub, fmt.Sprintf("listen: %q", at), `default_js_domain { "$G": "" }`)
		edge := leafServer(t, "edge", natsEdge, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\", account: THIN}]", at),
			`accounts { THIN { users: [{user: u, password: p}] } }, default_js_domain { THIN: "" }`)
		js, err := jetstream.New(edge.Connect(t, nats.UserInfo("u", "p")))
		must(t, err)
		var kv jetstream.KeyValue
		eventually(t, "the hub's JetStream answers", func() bool {
			kv, err = js.CreateKeyValue(attemptContext(t), jetstream.KeyValueConfig{Bucket: "b"})
			return err == nil
		})
		w, err := kv.WatchAll(testContext(t))
		must(t, err)
		_, err = kv.PutString(testContext(t), "k", "v")
		must(t, err)
		expectUpdates(t, w, "end", "k=v")
		e, err := kv.Get(testContext(t), "k")
		must(t, err)
		equal(t, "value", string(e.Value()), "v")
	})
}

// A cluster without JetStream has no majority to lose, so no server is cut off and advertises those it cannot reach.
func TestClusterWithoutJetStreamAdvertisesRunningServers(t *testing.T) {
	t.Parallel()
	servers := routedServers(t, 3, func(_ int, routes []string) string {
		return fmt.Sprintf("routes: [\"nats://%s\"] }\njetstream { enabled: false", strings.Join(routes, `", "nats://`))
	})
	nc := servers[0].Connect(t, nats.Token("t"))
	eventually(t, "the client knows all servers", func() bool { return len(nc.Servers()) == 3 })
	time.Sleep(time.Second) // Servers check twice a second whether they are cut off.
	must(t, servers[2].Stop())
	eventually(t, "the client forgets the stopped server", func() bool { return len(nc.Servers()) == 2 })
}
