package peer

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// gatheringOutbox is an open outbox whose wake-ups the test consumes.
type gatheringOutbox struct{ *outbox }

func newGatheringOutbox() gatheringOutbox {
	o := newOutbox(1 << 20)
	o.begin(&net.TCPConn{}, nil)
	return gatheringOutbox{o}
}

// written reports whether the connection's goroutine was woken, and if so empties the outbox in its place.
func (o gatheringOutbox) written() bool {
	synctest.Wait()
	select {
	case <-o.wake:
		o.mu.Lock()
		defer o.mu.Unlock()
		o.buf = o.buf[:0]
		return true
	default:
		return false
	}
}

// writesFor sends n frames one by one, and returns the number of writes that they take without any waiting.
func (o gatheringOutbox) writesFor(t *testing.T, n int, kind Kind, size int) (writes int) {
	t.Helper()
	for range n {
		if err := o.send(Urgent, kind, func(b []byte) []byte { return append(b, make([]byte, size)...) }); err != nil {
			t.Fatal(err)
		}
		if o.written() {
			writes++
		}
	}
	return writes
}

func TestCommandsOfAnsweredClientsShareAWrite(t *testing.T) {
	for _, c := range []struct {
		name           string
		sent, answered int
		kind           Kind
		size, writes   int
	}{
		{"clients in step", 10, 10, KindFenced, 100, 1},
		{"few clients", gatherFrom - 1, gatherFrom - 1, KindFenced, 100, gatherFrom - 1},
		{"more commands in flight", 20, 10, KindFenced, 100, 10},
		{"large values", 10, 10, KindFenced, gatherBytesMax, 10},
		{"other frames", 10, 10, KindMessage, 100, 10},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := newGatheringOutbox()
				if writes := o.writesFor(t, c.sent, KindFenced, 1); writes != c.sent {
					t.Fatalf("the first %d commands took %d writes", c.sent, writes)
				}
				o.answered(c.answered)
				if writes := o.writesFor(t, c.answered, c.kind, c.size); writes != c.writes || len(o.buf) > 0 {
					t.Errorf("%d writes, want %d; %d bytes still wait", writes, c.writes, len(o.buf))
				}
			})
		})
	}
}

func TestFailedGatheringIsBriefAndBecomesRare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newGatheringOutbox()
		const bursts = 1000
		delayed := 0
		for range bursts {
			o.answered(10)
			if o.writesFor(t, 1, KindFenced, 1) == 1 {
				continue
			}
			delayed++
			time.Sleep(gatherWait)
			if !o.written() {
				t.Fatal("a command still waits after the deadline")
			}
		}
		if delayed == 0 || delayed > bursts/50 {
			t.Errorf("%d of %d lone commands were delayed", delayed, bursts)
		}
	})
}
