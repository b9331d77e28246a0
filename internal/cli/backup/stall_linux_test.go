package backup

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

func TestDrainingSendQueueIsProgress(t *testing.T) {
	t.Parallel()
	const limit, pieces, pieceBytes = 2 * time.Second, 30, 64 << 10
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	done := make(chan struct{})
	defer close(done)
	go func() {
		far, err := listener.Accept()
		if err != nil {
			return
		}
		defer far.Close()
		far.(*net.TCPConn).SetReadBuffer(pieceBytes)
		for range pieces {
			time.Sleep(2 * limit / pieces)
			io.CopyN(io.Discard, far, pieceBytes)
		}
		far.Write([]byte{1})
		<-done
	}()
	near, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer near.Close()
	c := &stallConn{Conn: near, limit: limit}
	if _, err := c.Write(make([]byte, pieces*pieceBytes)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatalf("while the receiver was reading: %v", err)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("from a silent receiver: %v", err)
	}
}
