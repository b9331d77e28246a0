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

// relay stands between a client and a server, and can withhold the acknowledgement of a fenced commit. It hides the other
// servers, so that the client stays with it.
type relay struct {
	url   string
	fence atomic.Pointer[[]byte] // the header that marks the commit; nil once that is stored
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

// muteCommit waits for a commit that is fenced by a lock below prefix. From its acknowledgement on, that connection gets no
// replies. A conflict passes, because a commit that is not stored cannot be repeated wrongly.
func (r *relay) muteCommit(prefix string) {
	r.fence.Store(new([]byte("Sequence-Subject: $KV.bank." + prefix)))
}

func (r *relay) awaitCommit(t *testing.T) {
	wait.True(t, "a fenced commit is stored", func() bool { return r.fence.Load() == nil })
}

func (r *relay) serve(client net.Conn, target string) {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	var fenced atomic.Bool
	go func() {
		defer server.Close()
		copyEdited(server, client, func(chunk []byte) []byte {
			if fence := r.fence.Load(); fence != nil && bytes.Contains(chunk, *fence) {
				fenced.Store(true)
			}
			return chunk
		})
	}()
	muted := false
	copyEdited(client, server, func(chunk []byte) []byte {
		if !muted && fenced.Load() && bytes.Contains(chunk, []byte(`"count":`)) {
			muted = true
			r.fence.Store(nil)
		}
		if muted {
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
