package natskv

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv/dial"
)

// slowServer sends its queue in order, at 100 KB/s, until it hangs.
type slowServer struct {
	queue   chan string
	hangs   time.Time
	running sync.WaitGroup
}

func (s *slowServer) Dial(_, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	closed := make(chan struct{})
	s.queue <- "INFO {\"cluster\":\"c\",\"max_payload\":8000000}\r\n"
	s.running.Go(func() {
		defer close(closed)
		for lines := bufio.NewScanner(far); lines.Scan(); {
			if lines.Text() == "PING" {
				s.queue <- "PONG\r\n"
			}
		}
	})
	s.running.Go(func() {
		for {
			select {
			case <-closed:
				return
			case text := <-s.queue:
				for ; text != "" && time.Now().Before(s.hangs); text = text[min(1000, len(text)):] {
					time.Sleep(10 * time.Millisecond)
					fmt.Fprint(far, text[:min(1000, len(text))])
				}
			}
		}
	})
	return near, nil
}

// send queues a message that takes the given time, for subscription 1 or for one that does not exist.
func (s *slowServer) send(sid int, takes time.Duration) {
	bytes := int(takes / (10 * time.Microsecond))
	s.queue <- fmt.Sprintf("MSG x %d %d\r\n%s\r\n", sid, bytes, strings.Repeat("x", bytes))
}

func withSlowServer(t *testing.T, hangsAfter time.Duration, test func(*testing.T, *slowServer, *Conn)) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowServer{queue: make(chan string, 2000), hangs: time.Now().Add(hangsAfter)}
		defer s.running.Wait()
		nc, err := nats.Connect("127.0.0.1", nats.SetCustomDialer(s), dial.Install)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		test(t, s, &Conn{Conn: nc, Movable: true})
	})
}

func TestPatient(t *testing.T) {
	const own, other, s = 1, 2, time.Second
	// others keeps the connection busy for a minute.
	others := func(each time.Duration) func(*slowServer) {
		return func(server *slowServer) {
			for range time.Minute / each {
				server.send(other, each*7/10)
				time.Sleep(each)
			}
		}
	}
	for name, test := range map[string]struct {
		send        func(*slowServer)
		hangs       time.Duration
		arrives     bool
		least, most time.Duration
	}{
		"silent":        {func(*slowServer) {}, time.Hour, false, 5 * s, 5 * s},
		"large":         {func(server *slowServer) { server.send(own, 40*s) }, time.Hour, true, 40 * s, 41 * s},
		"behind others": {func(server *slowServer) { server.send(other, 9*s); server.send(other, 9*s); server.send(own, 9*s) }, time.Hour, true, 27 * s, 28 * s},
		"held back":     {func(server *slowServer) { server.send(other, 9*s); time.Sleep(9 * s); server.send(own, 9*s) }, time.Hour, true, 18 * s, 19 * s},
		"hung halfway":  {func(server *slowServer) { server.send(own, 40*s) }, 20 * s, false, 25 * s, 26 * s},
		"hung early":    {func(server *slowServer) { server.send(own, 40*s) }, s, false, 5 * s, 5 * s},
		"lost in small": {others(s / 20), time.Hour, false, 5 * s, 9 * s},
		"lost in large": {others(3 * s), time.Hour, false, 5 * s, 35 * s},
	} {
		t.Run(name, func(t *testing.T) {
			withSlowServer(t, test.hangs, func(t *testing.T, server *slowServer, c *Conn) {
				sub, _ := c.SubscribeSync("x")
				server.running.Go(func() { test.send(server) })
				ctx, cancel := c.Patient(t.Context(), 5*s)
				defer cancel()
				derived, stop := context.WithCancel(ctx)
				defer stop()
				began := time.Now()
				_, err := sub.NextMsgWithContext(derived)
				took := time.Since(began)
				if (err == nil) != test.arrives || err != nil && !errors.Is(err, context.DeadlineExceeded) || took < test.least || took > test.most {
					t.Errorf("the wait ended after %s with %v", took, err)
				}
			})
		})
	}
}

func TestFailoverStaysWithAServerThatSends(t *testing.T) {
	for _, persistent := range []bool{false, true} {
		withSlowServer(t, time.Hour, func(t *testing.T, server *slowServer, c *Conn) {
			failover := API{conn: c}.Attempt()
			server.send(2, 10*time.Second)
			time.Sleep(5 * time.Second)
			if failover(context.DeadlineExceeded, persistent) {
				t.Errorf("the connection has moved; persistent: %t", persistent)
			}
		})
	}
}

func TestPageSizeFollowsTheLink(t *testing.T) {
	var size pageSize
	// The last of a few pages shows where the size has settled.
	settle := func(bytesPerSecond int, roundTrip time.Duration) (bytes int, took time.Duration) {
		for range 8 {
			bytes = size.next()
			took = roundTrip + time.Duration(bytes)*time.Second/time.Duration(bytesPerSecond)
			size.record(bytes, took, roundTrip)
		}
		return bytes, took
	}
	if bytes, _ := settle(100e6, 600*time.Millisecond); bytes != 900<<10 {
		t.Errorf("pages have %d bytes on a fast link with a long round trip", bytes)
	}
	size.record(100, 80*time.Millisecond, 80*time.Millisecond)
	if size.next() != 900<<10 {
		t.Errorf("a short last page has changed the size to %d", size.next())
	}
	if _, took := settle(125e3, 80*time.Millisecond); took < 300*time.Millisecond || took > 600*time.Millisecond {
		t.Errorf("a page takes %s at 1 Mbit/s", took)
	}
}
