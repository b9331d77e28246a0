package dial

import (
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/wait"
)

func TestSendQueueIsVisible(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	near := must(net.Dial("tcp", listener.Addr().String()))
	defer near.Close()
	far := must(listener.Accept())
	defer far.Close()
	wrapped := tls.Client(near, nil)
	wait.True(t, "the peer's buffer is full", func() bool {
		near.SetWriteDeadline(time.Now().Add(100 * ms))
		near.Write(make([]byte, 8<<20))
		return Unacknowledged(wrapped) > 0
	})
	go io.Copy(io.Discard, far)
	wait.True(t, "the queue is empty", func() bool { return Unacknowledged(wrapped) == 0 })
}

// The socket's reader never runs, as in a process that is short of CPU time. The server answers for a while, and then hangs.
func TestUnreadInputIsASignOfLife(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	near := must(net.Dial("tcp", listener.Addr().String()))
	defer near.Close()
	far := must(listener.Accept())
	defer far.Close()
	w := &watchdog{socket: &socket{Conn: near}, interval: time.Second, limit: 3 * time.Second}
	const answersFor = 10 * time.Second
	var now time.Duration
	for ; now < time.Minute; now = w.due {
		if before := queued(near, receiveQueue); now < answersFor {
			must(io.WriteString(far, "PONG\r\n"))
			wait.True(t, "the answer has arrived", func() bool { return queued(near, receiveQueue) > before })
		}
		w.due = w.check(now)
		if w.due <= now {
			break
		}
	}
	if now < answersFor || now > answersFor+w.limit {
		t.Errorf("the server counts as hung after %s", now)
	}
}
