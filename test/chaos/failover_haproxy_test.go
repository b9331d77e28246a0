//go:build linux

package chaos

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// haproxy is a round-robin load balancer. It never closes a connection to a failed server.
type haproxy struct {
	t     *testing.T
	admin string
}

// balancerCheck is how a load balancer checks the servers.
type balancerCheck int

const (
	noBalancer balancerCheck = iota

	// checkTCP only opens a connection, which a frozen or cut-off server still accepts. Each reconnect may then lead
	// back to that server, so a client's recovery time has no bound.
	checkTCP

	// checkReadiness removes a failed server after about ten seconds. Until then, clients still return to it.
	checkReadiness
)

func startHAProxy(t *testing.T, front string, servers []*process.Server, check balancerCheck) *haproxy {
	admin, err := port.Address()
	must(t, err)
	config := fmt.Sprintf(`global
	maxconn 256
	stats socket ipv4@%s level admin
listen cleat
	bind %s
	mode tcp
	balance roundrobin
	option redispatch
	timeout connect 1s
	timeout client 10m
	timeout server 10m
`, admin, front)
	if check == checkReadiness {
		config += "\toption httpchk GET /healthz?js-server-only=true\n"
	}
	for i, s := range servers {
		checked := s.Addr
		if check == checkReadiness {
			checked = s.HTTP
		}
		_, number, err := net.SplitHostPort(checked)
		must(t, err)
		config += fmt.Sprintf("\tserver n%d %s check port %s\n", i, s.Addr, number)
	}
	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	must(t, os.WriteFile(file, []byte(config), 0o600))
	cmd := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", file)
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v; on Debian: apt-get install haproxy", err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	if !eventually(func() bool {
		conn, err := net.Dial("tcp", front)
		return err == nil && conn.Close() == nil
	}) {
		t.Fatal("HAProxy does not listen")
	}
	return &haproxy{t, admin}
}

// setDraining controls whether a server gets new connections. h may be nil.
func (h *haproxy) setDraining(server int, draining bool) {
	if h == nil {
		return
	}
	state := "ready"
	if draining {
		state = "drain"
	}
	conn, err := net.Dial("tcp", h.admin)
	must(h.t, err)
	defer conn.Close()
	_, err = fmt.Fprintf(conn, "set server cleat/n%d state %s\n", server, state)
	must(h.t, err)
	if reply, err := io.ReadAll(conn); err != nil || strings.TrimSpace(string(reply)) != "" {
		h.t.Fatalf("HAProxy replied %q, %v", reply, err)
	}
}
