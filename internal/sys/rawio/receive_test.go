package rawio

import (
	"errors"
	"io"
	"net"
	"runtime"
	"syscall"
	"testing"
	"time"
)

// connect returns both ends of a loopback connection.
func connect(t *testing.T) (*net.TCPConn, *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	out, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	in, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { out.Close(); in.Close() })
	return out.(*net.TCPConn), in.(*net.TCPConn)
}

// pair is both ends of a connection, the second one to be read.
func pair(t *testing.T) (*net.TCPConn, syscall.RawConn) {
	t.Helper()
	out, in := connect(t)
	raw, err := in.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	return out, raw
}

// A reader would wait forever if the socket were reported empty while unread data or the end of the stream was pending.
func TestReceiverTellsWhatIsLeft(t *testing.T) {
	out, raw := pair(t)
	var r Receiver
	receive := func(room int) (n int, more bool, err error) {
		t.Helper()
		if failed := raw.Control(func(fd uintptr) { n, more, err = r.Receive(fd, make([]byte, room)) }); failed != nil {
			t.Fatal(failed)
		}
		return n, more, err
	}
	if err := raw.Control(r.Prepare); err != nil {
		t.Fatal(err)
	}
	if n, _, err := receive(10); n != 0 || err != nil {
		t.Fatalf("%d bytes of none, %v", n, err)
	}
	send := func(text string) {
		t.Helper()
		if _, err := out.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
	}
	send("hello, world")
	if n, more, err := receive(5); n != 5 || !more || err != nil {
		t.Errorf("a part: %d %v %v", n, more, err)
	}
	if n, more, err := receive(100); n != 7 || more != (runtime.GOOS != "linux") || err != nil {
		t.Errorf("the rest: %d %v %v", n, more, err)
	}
	send("bye")
	if err := out.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(10 * time.Millisecond)
	if n, more, err := receive(100); n != 3 || !more || err != nil {
		t.Errorf("before the end: %d %v %v", n, more, err)
	}
	if _, _, err := receive(100); !errors.Is(err, io.EOF) {
		t.Errorf("at the end: %v", err)
	}
}
