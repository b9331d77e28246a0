package main

import (
	"bytes"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/coder/websocket"
)

// A WebSocket client that pauses gets every byte in order. One that stays paused is disconnected, and holds up nobody.
func TestWebSocketWithFullSocket(t *testing.T) {
	for _, c := range []struct {
		name, config string
		resumes      bool
	}{
		{"resumes", "write_deadline: 60s", true},
		{"misses the deadline", "write_deadline: 1s", false},
		{"exceeds max_pending", "write_deadline: 60s, max_pending: 2MB", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "f.conf")
			writeConfig(t, file, "host: 127.0.0.1, websocket { host: 127.0.0.1, port: -1, no_tls: true }, "+c.config)
			p := startProcess(t, dir, "-c", file)
			ws, _, err := websocket.Dial(t.Context(), p.ports.WebSocket[0], nil)
			if err != nil {
				t.Fatal(err)
			}
			defer ws.CloseNow()
			conn := websocket.NetConn(t.Context(), ws, websocket.MessageBinary)
			conn.SetDeadline(time.Now().Add(time.Minute))
			fmt.Fprint(conn, "CONNECT {\"verbose\":false}\r\nSUB a 1\r\nPING\r\n")
			for greeting := ""; !strings.HasSuffix(greeting, "PONG\r\n"); {
				var b [1]byte
				if _, err := io.ReadFull(conn, b[:]); err != nil {
					t.Fatal(err)
				}
				greeting += string(b[:])
			}

			nc := p.connect()
			var want []byte
			for i := 0; len(want) < 24<<20; i++ {
				payload := bytes.Repeat([]byte{byte(i)}, i*i%300_000)
				nc.Publish("a", payload)
				want = fmt.Appendf(want, "MSG a 1 %d\r\n%s\r\n", len(payload), payload)
			}
			if err := nc.FlushTimeout(startTimeout); err != nil {
				t.Fatal(err)
			}
			if !c.resumes {
				p.await("Slow Consumer")
			}
			got := make([]byte, len(want))
			n, err := io.ReadFull(conn, got)
			if (err == nil) != c.resumes || !bytes.Equal(got[:n], want[:n]) {
				t.Errorf("read %d of %d bytes, which are correct: %t; %v", n, len(want), bytes.Equal(got[:n], want[:n]), err)
			}
			ws.CloseNow()
			p.signal(syscall.SIGTERM)
			p.exits(0)
		})
	}
}
