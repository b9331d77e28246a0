package dial

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

// A server sends a byte every 700 ms for a minute, and hangs in the middle of that message.
func TestServerIsHungOnlyWithoutProgress(t *testing.T) {
	pings, handler := nats.PingInterval(time.Second), nats.ConnectHandler(func(*nats.Conn) {})
	const sends = 86 * 700 * ms
	for name, c := range map[string]struct {
		options     []nats.Option
		ownDialer   bool // follows the options
		attach      bool
		least, most time.Duration // until the disconnect
	}{
		"installed":               {options: []nats.Option{pings, Install}, least: sends + 2500*ms, most: sends + 3000*ms},
		"prepared":                {options: []nats.Option{pings, prepare}, least: sends + 2500*ms, most: sends + 3000*ms},
		"prepared twice":          {options: []nats.Option{pings, prepare, prepare}, least: sends + 2500*ms, most: sends + 3000*ms},
		"later interval":          {options: []nats.Option{pings, prepare, nats.PingInterval(10 * time.Second)}, least: sends + 25*time.Second, most: sends + 30*time.Second},
		"later dialer":            {options: []nats.Option{pings, prepare}, ownDialer: true, attach: true, most: 3000 * ms},
		"later handler":           {options: []nats.Option{pings, prepare, handler}, most: 3000 * ms},
		"later handler, attached": {options: []nats.Option{pings, prepare, handler}, attach: true, least: sends + 2500*ms, most: sends + 3000*ms},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				n, lost := newNetwork(t), make(chan error, 2)
				options := append(c.options, nats.NoReconnect(), nats.ClosedHandler(func(nc *nats.Conn) { lost <- nc.LastError() }))
				if c.ownDialer {
					options = append(options, nats.SetCustomDialer(n))
				}
				nc := must(n.connect(t, n.urls(1), options...))
				if c.attach {
					Attach(nc)
				}
				time.Sleep(100 * time.Second) // An idle connection stays.
				synctest.Wait()
				must(nc.SubscribeSync("manual"))
				before, _ := Received(nc)
				began := time.Now()
				go func() {
					io.WriteString(n.peer(), "MSG manual 1 999\r\n")
					for range 86 {
						time.Sleep(700 * ms)
						if _, err := io.WriteString(n.peer(), "x"); err != nil {
							return
						}
					}
				}()
				err := <-lost
				if took := time.Since(began); !errors.Is(err, nats.ErrStaleConnection) || took < c.least || took > c.most {
					t.Errorf("%v after %s", err, took)
				}
				if after, ok := Received(nc); ok == c.ownDialer || c.least > 0 && after-before != 18+86 {
					t.Errorf("received %d bytes, known: %t", after-before, ok)
				}
			})
		})
	}
}

func TestConnectionsFromTheSameOptionsAreSeparate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n, o := newNetwork(t), nats.GetDefaultOptions()
		var connected atomic.Int32
		o.Url, o.CustomDialer, o.PingInterval, o.ConnectedCB = n.urls(1), n, time.Second, func(*nats.Conn) { connected.Add(1) }
		Prepare(&o)
		patient := o
		patient.PingInterval = time.Minute
		a, b := must(o.Connect()), must(patient.Connect())
		defer a.Close()
		defer b.Close()
		time.Sleep(10 * time.Minute)
		ofA, _ := Received(a)
		ofB, _ := Received(b)
		if ofB > ofA/10 || a.Stats().Reconnects+b.Stats().Reconnects > 0 || connected.Load() != 2 {
			t.Errorf("%d and %d bytes, %d and %d reconnects, %d calls of the handler", ofA, ofB, a.Stats().Reconnects, b.Stats().Reconnects, connected.Load())
		}
	})
}

func TestSlowLoginGetsItsTimeout(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := newNetwork(t)
		slow := nats.TokenHandler(func() string { time.Sleep(4 * time.Second); return "" })
		if _, err := n.connect(t, n.urls(1), nats.PingInterval(time.Second), slow, Install); err != nil {
			t.Error(err)
		}
	})
}

func TestOutputCountsOnlyAheadOfThePing(t *testing.T) {
	for name, c := range map[string]struct {
		size, step int // of each write, and of what the peer reads every 100 ms for 20 s
		least      time.Duration
	}{
		"large message":                 {8 << 20, 16 << 10, 21 * time.Second},
		"a hung server's kernel drains": {100, 100, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				near, far := net.Pipe()
				s, began := &socket{Conn: near}, time.Now()
				s.dialer.Store(install(&nats.Options{PingInterval: time.Second}))
				s.watch()
				go func() {
					for range 200 {
						time.Sleep(100 * ms)
						io.CopyN(io.Discard, far, int64(c.step))
					}
				}()
				var err error
				for err == nil {
					s.SetWriteDeadline(time.Now().Add(5 * time.Second))
					_, err = s.Write(make([]byte, c.size))
				}
				took := time.Since(began)
				if most := max(c.least, time.Second) + 2*time.Second; !errors.Is(err, nats.ErrStaleConnection) || took < c.least || took > most {
					t.Errorf("%v after %s", err, took)
				}
				time.Sleep(time.Minute)
			})
		})
	}
}

// A server that sends, but does not read, must not block the connection for good.
func TestStuckWriteStillTimesOut(t *testing.T) {
	bubble(t, func(t *testing.T) {
		near, _ := net.Pipe()
		s, began := &socket{Conn: near}, time.Now()
		defer s.Close()
		s.dialer.Store(install(&nats.Options{PingInterval: time.Hour}))
		s.watch()
		s.SetWriteDeadline(began.Add(5 * time.Second))
		if _, err := s.Write([]byte("x")); err == nil || time.Since(began) > 10*time.Second {
			t.Errorf("%v after %s", err, time.Since(began))
		}
	})
}
