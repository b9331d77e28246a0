//go:build linux

package chaos

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// relay stands between a client and a server, and can leave one fenced commit without a reply. It hides the other
// servers, so that the client stays with it.
type relay struct {
	url   string
	fence atomic.Pointer[[]byte] // the header that marks the commit; nil once that has passed
}

func startRelay(t *testing.T, s *process.Server) *relay {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	r := &relay{url: "nats://" + listener.Addr().String()}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go r.serve(client, s.Addr)
		}
	}()
	return r
}

// muteCommit delivers the next commit that is fenced by a lock below prefix, and then no more replies on that connection.
func (r *relay) muteCommit(prefix string) {
	r.fence.Store(new([]byte("Sequence-Subject: $KV.bank." + prefix)))
}

func (r *relay) awaitCommit(t *testing.T) {
	wait.True(t, "a fenced commit passes the relay", func() bool { return r.fence.Load() == nil })
}

func (r *relay) serve(client net.Conn, target string) {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	var muted atomic.Bool
	go func() {
		defer server.Close()
		copyEdited(server, client, func(chunk []byte) []byte {
			if fence := r.fence.Load(); fence != nil && bytes.Contains(chunk, *fence) {
				muted.Store(true)
				r.fence.Store(nil)
			}
			return chunk
		})
	}()
	copyEdited(client, server, func(chunk []byte) []byte {
		if muted.Load() {
			return nil
		}
		return bytes.ReplaceAll(chunk, []byte(`"connect_urls"`), []byte(`"ignored_urls"`))
	})
}

// copyEdited copies until either side fails.
func copyEdited(to io.Writer, from io.Reader, edit func([]byte) []byte) {
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer)
		if err == nil {
			_, err = to.Write(edit(buffer[:n]))
		}
		if err != nil {
			return
		}
	}
}
