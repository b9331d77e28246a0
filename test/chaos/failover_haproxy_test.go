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

// haproxy is a round-robin load balancer with TCP checks, which a frozen or cut-off server still passes.
type haproxy struct {
	t     *testing.T
	admin string
}

func startHAProxy(t *testing.T, front string, servers []*process.Server) *haproxy {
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
	for i, s := range servers {
		config += fmt.Sprintf("\tserver n%d %s check\n", i, s.Addr)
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
