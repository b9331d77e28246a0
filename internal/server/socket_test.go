package server

import (
	"net"
	"testing"
	"time"
)

// A client may publish and reset the connection before the server has read anything. The kernel signals both together,
// so the reader is not woken again. It must therefore check for the reset itself, unless a write is pending.
func TestResetBehindTheLastWords(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	nc, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if _, err := client.Write([]byte("last words")); err != nil {
		t.Fatal(err)
	}
	if err := client.(*net.TCPConn).SetLinger(0); err != nil {
		t.Fatal(err)
	}
	client.Close()
	time.Sleep(20 * time.Millisecond)

	var in input
	ended := make(chan error, 1)
	go func() {
		ended <- newSocket(nc).listen(&in, 1, func() (want int, owed, ok bool) {
			in.consumed(in.n)
			return 1, false, true
		})
	}()
	select {
	case err := <-ended:
		if err == nil {
			t.Error("the connection ended without a reason")
		}
	case <-time.After(5 * time.Second):
		t.Error("nobody notices that the client has gone")
	}
}
