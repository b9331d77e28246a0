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
