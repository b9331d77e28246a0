package peer

import (
	"context"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// pipes is a network without sockets: one listener, whose connections are pipes.
type pipes chan net.Conn

func (p pipes) Accept() (net.Conn, error) {
	c, ok := <-p
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}

func (p pipes) Close() error   { close(p); return nil }
func (p pipes) Addr() net.Addr { return &net.TCPAddr{Port: 1} }

// In a bubble time stops while somebody waits for a socket, so a network that is passed in has to be all
// that a transport waits for.
func TestTransportOnANetworkPassedIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to := make(pipes)
		on := func(l net.Listener) func(*Options) {
			return func(o *Options) {
				o.ListenOn = func(string) (net.Listener, error) { return l, nil }
				o.Dial = func(_ context.Context, address string) (net.Conn, error) {
					if address != "b" {
						return nil, syscall.ECONNREFUSED
					}
					near, far := net.Pipe()
					to <- far
					return near, nil
				}
			}
		}
		h := newRecorder()
		a, b := listen(t, 1, newRecorder(), on(make(pipes))), listen(t, 2, h, on(to))
		a.Dial("b")
		b.Dial("a")
		time.Sleep(time.Minute) // Pings go back and forth.
		if !a.Reachable(2) || b.Reachable(1) {
			t.Fatalf("a reaches b: %v, b reaches a: %v", a.Reachable(2), b.Reachable(1))
		}
		if err := a.Send(2, LaneRaft, Urgent, KindFirst, func(b []byte) []byte { return append(b, "x"...) }); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if len(h.frames) != 1 {
			t.Fatalf("%d frames have come", len(h.frames))
		}
	})
}
