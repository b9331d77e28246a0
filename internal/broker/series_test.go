package broker

import (
	"fmt"
	"testing"
)

// Whoever subscribes, a series delivers exactly what single messages do.
func TestSeriesEqualsSingleMessages(t *testing.T) {
	subscribers := []struct{ subject, queue string }{{"in.box", ""}, {"in.box", ""}, {"in.*", ""}, {"in.box", "q"}}
	const internal, limited = 1 << 4, 1 << 5
	run := func(variant int, to, queue string, series bool) (got string) {
		a := New().Account("A")
		var conns []*fakeConn
		for i, s := range subscribers {
			if variant&(1<<i) == 0 {
				continue
			}
			c, conn := connect(t, a, uint64(i+1), nil)
			subscribe(t, c, s.subject, s.queue, "1")
			if variant&limited != 0 {
				c.Unsubscribe("1", 2)
			}
			conns = append(conns, conn)
		}
		if variant&internal != 0 {
			a.Subscribe("in.box", "", func(m *Msg) { got += m.Bears })
		}
		var out Batch
		s := a.SeriesTo(&out, to, queue)
		for i := range 3 {
			if subj := fmt.Sprint("key.", i); series {
				s.Deliver(ClassDirect, subj, "ack", nil, []byte("v"))
			} else {
				a.Deliver(&out, to, queue, subj, "ack", nil, []byte("v"))
			}
		}
		out.Flush()
		for _, conn := range conns {
			got += "|" + conn.take()
		}
		return got
	}
	for variant := range 2 * limited {
		for _, to := range []string{"in.box", "in.", Address("in.box", ReachClients), Address("in.box", ReachUser("other"))} {
			for _, queue := range []string{"", "q"} {
				if got, want := run(variant, to, queue, true), run(variant, to, queue, false); got != want {
					t.Errorf("variant %06b to %q, queue %q:\n got %q\nwant %q", variant, to, queue, got, want)
				}
			}
		}
	}
}

func TestSeriesToAnotherServer(t *testing.T) {
	near, far := New().Account("A"), New().Account("A")
	c, conn := connect(t, far, 1, nil)
	subscribe(t, c, "in.box", "", "1")
	interest := near.SubscribeRemote("in.box", "", route{far})
	var out Batch
	s := near.SeriesTo(&out, "in.box", "")
	s.Deliver(ClassDirect, "key.1", "ack", nil, []byte("v"))
	s.Deliver(ClassDirect, "key.2", "", nil, nil)
	interest.Close()
	s.Deliver(ClassDirect, "key.3", "", nil, nil)
	if got, want := conn.take(), "MSG key.1 1 ack 1|v|MSG key.2 1 0||"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
