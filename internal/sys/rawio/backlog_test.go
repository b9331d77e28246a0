//go:build linux || darwin || freebsd

package rawio

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// fullBacklog returns a backlog whose socket is full, the other end, and the bytes written.
func fullBacklog(t *testing.T) (b *Backlog, far net.Conn, written []byte) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if far, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close(); far.Close() })
	written = make([]byte, 32<<20)
	for i := range written {
		written[i] = byte(i % 251)
	}
	b = NewBacklog(near)
	if n, err := b.Write(written); n != len(written) || err != nil || b.Empty() {
		t.Fatalf("wrote %d bytes, empty is %t: %v", n, b.Empty(), err)
	}
	return b, far, written
}

func TestBacklogKeepsOrder(t *testing.T) {
	b, far, want := fullBacklog(t)
	got := make([]byte, len(want)+len("behind"))
	if _, err := io.ReadFull(far, got[:16<<20]); err != nil { // The goroutine has taken the backlog by now.
		t.Fatal(err)
	}
	b.Write([]byte("behind"))
	if _, err := io.ReadFull(far, got[16<<20:]); err != nil || !bytes.Equal(got, append(want, "behind"...)) {
		t.Fatalf("the bytes differ: %v", err)
	}
	if err := b.Wait(time.Minute); err != nil || !b.Empty() {
		t.Fatalf("empty is %t: %v", b.Empty(), err)
	}
}

func TestBacklogTimesOut(t *testing.T) {
	b, _, _ := fullBacklog(t)
	if err := b.Wait(10 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("Wait: %v", err)
	}
	if _, err := b.Write([]byte("x")); err == nil {
		t.Error("a write succeeded after bytes were lost")
	}
}

func TestBacklogIsBounded(t *testing.T) {
	b, _, _ := fullBacklog(t)
	for range 2 * backlogMax / 100 {
		if _, err := b.Write(make([]byte, 100)); errors.Is(err, errBacklog) {
			return
		}
	}
	t.Error("the backlog grows without a bound")
}
