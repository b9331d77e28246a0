package mirror

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

// sent returns the reply subject of a consumer's delivery.
func sent(count, seq int) string { return fmt.Sprintf("$JS.ACK.O.c.1.%d.%d.5.0", seq, count) }

func TestInflowFindsGaps(t *testing.T) {
	beat := func(count, last int, more string) []byte {
		return fmt.Appendf(nil, "NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: %d\r\nNats-Last-Stream: %d\r\n%s\r\n", count, last, more)
	}
	const waits = "Nats-Consumer-Stalled: $JS.FC.O.c.1\r\n"
	for name, c := range map[string]struct {
		named bool
		send  func(f *inflow)
		msgs  int
		end   uint64
		want  error
	}{
		"in order":             {send: func(f *inflow) { f.take("o", sent(1, 5), nil, nil); f.take("o", sent(2, 9), nil, nil) }, msgs: 2, end: 9},
		"one is missing":       {send: func(f *inflow) { f.take("o", sent(1, 5), nil, nil); f.take("o", sent(3, 9), nil, nil) }, msgs: 1, end: 5, want: errInflowGap},
		"the last is missing":  {send: func(f *inflow) { f.take("o", sent(1, 5), nil, nil); f.take("o", "", beat(2, 9, ""), nil) }, msgs: 1, end: 5, want: errInflowGap},
		"nothing more":         {send: func(f *inflow) { f.take("o", sent(1, 5), nil, nil); f.take("o", "", beat(1, 9, ""), nil) }, msgs: 1, end: 9},
		"somebody else's":      {send: func(f *inflow) { f.take("o", "inbox", nil, []byte("x")) }, end: 2},
		"what the copy has":    {named: true, send: func(f *inflow) { f.take("o", sent(1, 1), nil, nil); f.take("o", sent(2, 3), nil, nil) }, msgs: 1, end: 3},
		"reset by somebody":    {named: true, send: func(f *inflow) { f.take("o", sent(1, 3), nil, nil); f.take("o", sent(1, 7), nil, nil) }, msgs: 2, end: 7},
		"reset, but not named": {send: func(f *inflow) { f.take("o", sent(1, 3), nil, nil); f.take("o", sent(1, 7), nil, nil) }, msgs: 1, end: 3, want: errInflowGap},
		"deleted":              {send: func(f *inflow) { f.take("o", "", []byte("NATS/1.0 409 Consumer Deleted\r\n\r\n"), nil) }, end: 2, want: errInflowEnded},
		"answers do not arrive": {send: func(f *inflow) {
			for range 2 * stallsMax {
				f.take("o", "", beat(0, 2, waits), nil)
				f.settled(2, 2)
				if f.needsProbe() {
					f.probeReturned()
				}
			}
		}, end: 2, want: api.ErrSourceConsumerStalled},
		"old heartbeats queued on a slow link": {send: func(f *inflow) {
			for range 10 * stallsMax {
				f.take("o", "", beat(0, 2, waits), nil)
				f.settled(2, 2)
			}
		}, end: 2},
	} {
		var f inflow
		f.begin(2, c.named)
		c.send(&f)
		pg := f.page(3)
		msgs, through := pg.msgs, pg.through
		if len(msgs) != c.msgs || through != c.end || !errors.Is(f.broken, c.want) {
			t.Errorf("%s: %d messages through %d, %v; want %d, %d, %v", name, len(msgs), through, f.broken, c.msgs, c.end, c.want)
		}
	}
}

// A flow control request is answered only once the copy has all earlier messages.
func TestInflowAnswersWhatIsHeld(t *testing.T) {
	var f inflow
	f.begin(0, false)
	f.take("o", sent(1, 1), nil, []byte("a"))
	f.take("o", sent(2, 4), nil, []byte("b"))
	f.take("o", "$JS.FC.O.c.1 clients", []byte("NATS/1.0 100 FlowControl Request\r\n\r\n"), nil)
	f.take("o", "$JS.API.STREAM.DELETE.O", []byte("NATS/1.0 100 FlowControl Request\r\n\r\n"), nil) // That is not a flow control subject.
	f.take("o", sent(3, 5), nil, []byte("c"))
	if a := f.settled(3, 3); len(a) != 0 || f.lag() != 2 {
		t.Fatalf("%v, %d to come", a, f.lag())
	}
	if a := f.settled(4, 4); len(a) != 1 || a[0] != (flowRequest{"$JS.FC.O.c.1", 4, 2}) {
		t.Fatalf("%v", a)
	}
	if msgs := f.page(5).msgs; len(msgs) != 1 || f.bytes != 1 {
		t.Fatalf("%v, %d bytes", msgs, f.bytes)
	}
}

// Messages that wait for the rest of their transaction keep the consumer sending, but are not acknowledged.
func TestInflowAcknowledgesOnlyStoredMessages(t *testing.T) {
	var f inflow
	f.begin(0, true)
	for seq := 1; seq <= 3; seq++ {
		f.take("o", sent(seq, seq), nil, nil)
	}
	for round := range 3 {
		reply := fmt.Sprint("$JS.FC.O.c.", round)
		f.take("o", reply, []byte("NATS/1.0 100 FlowControl Request\r\n\r\n"), nil)
		if a := f.settled(1, 3); len(a) != 1 || a[0] != (flowRequest{reply, 1, 1}) {
			t.Fatalf("answers are %v", a)
		}
		if blocked := f.page(4).blocked; blocked != (round == 2) {
			t.Fatalf("after answer %d, blocked is %v", round, blocked)
		}
	}
}
