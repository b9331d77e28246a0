package rawio

import (
	"io"
	"syscall"
	"testing"
)

// The kernel also changes TCP_QUICKACK by itself: when the socket sends data, and when its delayed-ACK timer expires.
// Neither happens here, because the socket only reads data that it has already acknowledged.
func TestConnAsksForDelayedAcks(t *testing.T) {
	const rounds = 3
	out, in := connect(t)
	c := Wrap(in)
	control := func(do func(fd int) error) {
		t.Helper()
		var err error
		if failed := c.raw.Control(func(fd uintptr) { err = do(int(fd)) }); failed != nil || err != nil {
			t.Fatal(failed, err)
		}
	}
	read := func() {
		t.Helper()
		if n, err := c.Read(make([]byte, 1)); n != 1 || err != nil {
			t.Fatalf("read %d bytes: %v", n, err)
		}
	}
	// The data fits in one segment, and a new connection acknowledges its first segments immediately.
	if _, err := out.Write(make([]byte, rounds*delayAcksEvery)); err != nil {
		t.Fatal(err)
	}
	for round := range rounds {
		for reads := 1; reads <= delayAcksEvery; reads++ {
			read()
			var quick int
			control(func(fd int) (err error) {
				quick, err = syscall.GetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_QUICKACK)
				return err
			})
			if delayed := quick == 0; delayed != (reads == delayAcksEvery) {
				t.Fatalf("round %d: TCP_QUICKACK is %d after %d reads", round, quick, reads)
			}
		}
		// Reset the option, as the kernel does after a pause.
		control(func(fd int) error { return syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 1) })
	}
}

func TestAcknowledged(t *testing.T) {
	const size = 10_000
	out, in := connect(t)
	before := Acknowledged(out)
	if _, err := out.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(in, make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	// The reply carries the acknowledgement.
	if _, err := in.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(out, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if got := Acknowledged(out) - before; got != size {
		t.Errorf("%d bytes are acknowledged, want %d", got, size)
	}
	out.Close()
	if got := Acknowledged(out); got != 0 {
		t.Errorf("a closed connection reports %d bytes", got)
	}
}
