//go:build linux

package clients

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// wrongPassword must be reported long before the programs' timeout of 30 s.
func wrongPassword(w *world) {
	w.launch("stranger", func() string { return w.URLs(0) })
	began := time.Now()
	w.each(func(a *app) error {
		if r := a.ask("status"); r.Code != "refused" || time.Since(began) > 25*time.Second {
			return fmt.Errorf("after %s, it has answered %+v", time.Since(began), r)
		}
		return nil
	})
}

// refusingServer has a first server that does not know the user yet, as during a change of the users. The programs must pass it
// over in their first connect, and again when their server fails.
func refusingServer(w *world) {
	w.start(partial, func() string { return w.URLs(0) })
	w.survive(w.Servers[1].Kill, func() { must(w.t, w.Servers[1].Launch()) })
}

// TestSlowDNS runs again in new namespaces, in which it is the name server. Each lookup takes longer than a server may be silent.
func TestSlowDNS(t *testing.T) {
	t.Parallel()
	const inside = "CLEAT_TEST_NAMESPACES"
	if os.Getenv(inside) == "" {
		programs(t) // Only this process can report a skip.
		namespaces := "-nm"
		if os.Geteuid() != 0 {
			namespaces = "-rnm"
		}
		if err := exec.Command("unshare", namespaces, "true").Run(); err != nil {
			t.Skip("namespaces are not available: ", err)
		}
		cmd := exec.Command("unshare", namespaces, os.Args[0], "-test.run=^TestSlowDNS$", fmt.Sprint("-test.short=", testing.Short()),
			"-programs="+*only)
		cmd.Env = append(os.Environ(), inside+"=1")
		_, err := process.Output(cmd)
		must(t, err)
		return
	}
	raiseLoopback(t)
	serveNames(t, 3200*time.Millisecond)
	c := process.Start(t, process.Options{Servers: 1, Profile: process.Bare})
	w := newWorld(t, c, programs(t), "slow-dns")
	w.start(process.App, func() string { return strings.Replace(c.Servers[0].Addr, "127.0.0.1", "cleat.test", 1) })
	w.each(func(a *app) error { return a.expect(1, "incr", a.name) })
	if effort.Pick(false, true) {
		must(t, c.Servers[0].Restart())
		w.commit(state{"data.a": "after"})
		w.awaitViews()
		w.each(func(a *app) error { return a.expect(2, "incr", a.name) })
	}
}

func raiseLoopback(t *testing.T) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	must(t, err)
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	must(t, err)
	request.SetUint16(unix.IFF_UP)
	must(t, unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request))
}

// serveNames becomes the system's name server, and resolves every name to 127.0.0.1 after a delay.
func serveNames(t *testing.T, delay time.Duration) {
	config := filepath.Join(t.TempDir(), "resolv.conf")
	must(t, os.WriteFile(config, []byte("nameserver 127.0.0.1\n"), 0o600))
	must(t, syscall.Mount(config, "/etc/resolv.conf", "", syscall.MS_BIND, ""))
	conn, err := net.ListenPacket("udp", "127.0.0.1:53")
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	go func() {
		for query := make([]byte, 1500); ; {
			n, client, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			if reply, err := loopbackAnswer(query[:n]); err == nil {
				time.AfterFunc(delay, func() { conn.WriteTo(reply, client) })
			}
		}
	}()
}

func loopbackAnswer(query []byte) ([]byte, error) {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil {
		return nil, err
	}
	m.Response, m.RecursionAvailable, m.Additionals = true, true, nil
	for _, q := range m.Questions {
		if q.Type == dnsmessage.TypeA {
			header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}}})
		}
	}
	return m.Pack()
}
