package peer

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// lines is a log that is read while it is written.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *lines) has(parts ...string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.b.String()) {
		all := true
		for _, part := range parts {
			all = all && strings.Contains(line, part)
		}
		if all {
			return true
		}
	}
	return false
}

// What nats-server 2.15.2 says at its port for routes, and when it calls.
const (
	natsInfo    = `INFO {"server_id":"NBME7P4T3D6E","server_name":"elder","version":"2.15.2","proto":3,"go":"go1.26.8","host":"127.0.0.1","port":6222,"headers":true,"auth_required":true,"max_payload":1048576,"cluster":"C"} ` + "\r\n"
	natsConnect = `CONNECT {"echo":true,"verbose":false,"pedantic":false,"user":"ruser","pass":"rpass","tls_required":false,"headers":true,"name":"NBME7P4T3D6E","cluster":"C","lnoc":true,"ln":true}` + "\r\n"
)

// natsServer listens as nats-server does for routes.
func natsServer(t *testing.T) (address string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	all.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			all.Go(func() {
				defer conn.Close()
				io.WriteString(conn, natsInfo)
				conn.SetDeadline(time.Now().Add(time.Second))
				io.Copy(io.Discard, conn)
			})
		}
	})
	t.Cleanup(func() {
		ln.Close()
		all.Wait()
	})
	return ln.Addr().String()
}

// A server of nats-server among the routes is named in the log, and learns whom it has called. Neither sees the other's password.
func TestTransportTellsNATSServersApart(t *testing.T) {
	for name, secure := range map[string]*tls.Config{"plain": nil, "tls": {InsecureSkipVerify: true}} {
		t.Run(name, func(t *testing.T) {
			log := &lines{}
			tr := listen(t, 1, newRecorder(), func(o *Options) {
				o.User, o.Password = "ruser", "rpass"
				if secure != nil {
					o.TLS = func() *tls.Config { return secure }
				}
				o.Logger = slog.New(slog.NewTextHandler(log, nil))
			})
			address := natsServer(t)
			tr.Dial(address)
			eventually(t, "who was called is named", func() bool { return log.has(address, "nats-server 2.15.2", "elder") })
			if s := refusalAt(tr, address); !strings.Contains(s, "elder") {
				t.Errorf("%s is %q", address, s)
			}

			conn, err := net.Dial("tcp", tr.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := io.WriteString(conn, natsConnect); err != nil {
				t.Fatal(err)
			}
			conn.SetDeadline(time.Now().Add(5 * time.Second))
			answer, err := bufio.NewReader(conn).ReadString('\n')
			if secure != nil { // Behind an alert of TLS.
				_, answer, _ = strings.Cut(answer, "-")
				answer = "-" + answer
			}
			if err != nil || !strings.HasPrefix(answer, "-ERR 'This is cleat server n1,") {
				t.Errorf("it is told %q, %v", answer, err)
			}
			who := "elder" // As it has said when it was called.
			if secure != nil {
				who = "nats-server"
			}
			eventually(t, "who has called is named", func() bool { return log.has("Refused a route from nats-server", "127.0.0.1", who) })
			if log.has("rpass") {
				t.Error("the log has its password")
			}
		})
	}
}

// A caller, refused or answered, learns nothing of the user that servers name themselves by.
func TestAnswersHaveNoRouteUser(t *testing.T) {
	tr := listen(t, 1, newRecorder(), func(o *Options) { o.User, o.Password = "ruser", "rpass" })
	for _, own := range []Hello{
		{Protocol: protocolNumber, Cluster: "C", Server: 2, Name: "n2"},
		{Protocol: protocolNumber, Cluster: "C", Server: 2, Name: "n2", User: "ruser", Password: "rpass"},
	} {
		conn, err := net.Dial("tcp", tr.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := writeHello(conn, own); err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(5 * time.Second))
		kind, answer, err := readFrame(bufio.NewReader(conn), helloBytesMax)
		if err != nil || kind != kindHello || bytes.Contains(answer, []byte("ruser")) || bytes.Contains(answer, []byte("rpass")) {
			t.Errorf("%v %s", err, answer)
		}
		if refused := bytes.Contains(answer, []byte("refused")); refused != (own.User == "") {
			t.Errorf("%+v is answered %s", own, answer)
		}
	}
}
