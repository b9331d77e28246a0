package server

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// elsewhere is another server, as far as the broker sees it. It keeps what it is given.
type elsewhere struct {
	sync.Mutex
	got []string
}

func (e *elsewhere) Forward(_ *broker.Account, to string, m *broker.Msg, _ bool, _ []string) {
	e.Lock()
	defer e.Unlock()
	e.got = append(e.got, to+" "+string(m.Data))
}

func (e *elsewhere) messages() string {
	e.Lock()
	defer e.Unlock()
	return strings.Join(e.got, "|")
}

// A client that is sent elsewhere loses nothing that it has under way: what it sent is done, even what it sent
// when the stream had already ended, and the answers reach it where it is next, each once and in order.
func TestLeavingClientIsAnsweredElsewhere(t *testing.T) {
	s := start(t, Options{Cluster: "c", LameDuckGrace: time.Millisecond, LameDuckDuration: time.Millisecond})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	a := s.Broker().Account(broker.GlobalAccount)
	asked := make(chan string, 10)
	a.Subscribe("svc", "", func(m *broker.Msg) { asked <- m.Reply })
	next := func() string {
		select {
		case reply := <-asked:
			return reply
		case <-time.After(10 * time.Second):
			t.Fatal("a request was not heard")
			return ""
		}
	}
	p := dial(t, s)
	p.send(quiet + "SUB _INBOX.a.* 1\r\nSUB news 2\r\nPUB svc _INBOX.a.1 0\r\n\r\n")
	p.until()
	first := next()
	done := make(chan error)
	go func() { done <- s.LameDuck(context.Background()) }()
	if got := p.rest(); got != "" {
		t.Errorf("got %q", got)
	}
	p.send("PUB svc _INBOX.a.2 0\r\n\r\n")
	second := next()
	a.Publish(nil, first, "", nil, []byte("one"))
	a.Publish(nil, second, "", nil, []byte("two"))
	a.Publish(nil, "news", "", nil, []byte("of yesterday"))
	p.nc.Close()
	select {
	case err := <-done:
		t.Fatalf("the client is not back, and nobody waits for it: %v", err)
	case <-time.After(100 * time.Millisecond):
	}

	e := &elsewhere{}
	a.SubscribeRemote("news", "", e)
	a.SubscribeRemote("_INBOX.a.*", "", e)
	if err := <-done; err != nil {
		t.Error(err)
	}
	if got, want := e.messages(), "_INBOX.a.1 one|_INBOX.a.2 two"; got != want {
		t.Errorf("elsewhere it got %q, not %q", got, want)
	}
	if n := len(s.Connections(false)); n != 0 {
		t.Errorf("%d connections are left", n)
	}
}

// A client drops the inbox of its watch when it reconnects. Its acknowledgments, however many, must not wait for that
// inbox, nor be crowded out by the replies to its reads.
func TestLeavingClientWithAWatchGetsAllAcknowledgments(t *testing.T) {
	const reads, writes = 100, 3000
	s := start(t, Options{Cluster: "c", LameDuckGrace: time.Millisecond, LameDuckDuration: time.Millisecond})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	a := s.Broker().Account(broker.GlobalAccount)
	p := dial(t, s)
	p.send(quiet + "SUB _INBOX.watch 1\r\nSUB _INBOX.a.* 2\r\n")
	p.until()
	done := make(chan error)
	go func() { done <- s.LameDuck(context.Background()) }()
	p.rest()
	for range reads {
		a.Publish(nil, "_INBOX.a.read", "", nil, make([]byte, 64<<10))
	}
	for range writes {
		a.Publish(nil, "_INBOX.a.write", "", nil, []byte(`{"stream":"KV_B","seq":1}`))
	}
	p.nc.Close()
	e, began := &elsewhere{}, time.Now()
	a.SubscribeRemote("_INBOX.a.*", "", e)
	if err := <-done; err != nil || time.Since(began) >= leaveTimeout {
		t.Errorf("the server stopped after %s: %v", time.Since(began), err)
	}
	got := e.messages()
	if n := strings.Count(got, "_INBOX.a.write"); n != writes || len(got) > lateBytesMax+lateSmallRoom {
		t.Errorf("the client got %d of %d acknowledgments, among %d bytes", n, writes, len(got))
	}
}

// An answer that was on its way when the client appeared elsewhere goes there, though nobody there had asked for it
// when its receivers were looked up.
func TestLeavingClientGetsAnAnswerUnderWay(t *testing.T) {
	s := start(t, Options{Cluster: "c", LameDuckGrace: time.Millisecond, LameDuckDuration: time.Millisecond})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	a := s.Broker().Account(broker.GlobalAccount)
	e := &elsewhere{}
	var once sync.Once
	a.Subscribe("_INBOX.a.*", "", func(*broker.Msg) { // Before the client's turn comes.
		once.Do(func() { a.SubscribeRemote("_INBOX.a.*", "", e) })
	})
	p := dial(t, s)
	p.send(quiet + "SUB _INBOX.a.* 1\r\n")
	p.until()
	done := make(chan error)
	go func() { done <- s.LameDuck(context.Background()) }()
	p.rest()
	a.Publish(nil, "_INBOX.a.1", "", nil, []byte("one"))
	p.nc.Close()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if got, want := e.messages(), "_INBOX.a.1 one"; got != want {
		t.Errorf("elsewhere it got %q, not %q", got, want)
	}
}

// A client that does not come back is not waited for without end, and what is kept for it is bounded.
func TestLeavingClientThatDoesNotComeBack(t *testing.T) {
	t.Parallel()
	s := start(t, Options{Cluster: "c", LameDuckGrace: time.Millisecond, LameDuckDuration: time.Millisecond})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	a := s.Broker().Account(broker.GlobalAccount)
	p := dial(t, s)
	p.send(quiet + "SUB _INBOX.a.* 1\r\n")
	p.until()
	var c *conn
	for _, c = range s.connections() {
	}
	done := make(chan error)
	go func() { done <- s.LameDuck(context.Background()) }()
	p.rest()
	for i := range 2 * lateBytesMax / 1024 {
		a.Publish(nil, fmt.Sprint("_INBOX.a.", i), "", nil, make([]byte, 1024))
	}
	late := c.leaving.Load()
	late.mu.Lock()
	kept := len(late.msgs)
	late.mu.Unlock()
	if kept < lateBytesMax/2048 || kept > lateBytesMax/1024 {
		t.Errorf("%d messages are kept", kept)
	}
	begun := time.Now()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if took := time.Since(begun); took > 3*leaveTimeout {
		t.Errorf("waited %s", took)
	}
}

// A client that ignores the end of the stream gets a second leaveTimeout only if a reply awaits it. Later flushes do not extend the wait.
func TestLeavingClientThatIsIdle(t *testing.T) {
	t.Parallel()
	for _, owed := range []bool{false, true} {
		t.Run(fmt.Sprint("owed=", owed), func(t *testing.T) {
			t.Parallel()
			s := start(t, Options{Cluster: "c"})
			s.SetPeerURLs([]string{"127.0.0.1:1"})
			p := dial(t, s)
			p.send(quiet + "SUB _INBOX.a.* 1\r\n")
			p.until()
			c, began := s.connections()[0], time.Now()
			c.leave(ServerShutdown)
			if owed {
				s.Broker().Account(broker.GlobalAccount).Publish(nil, "_INBOX.a.1", "", nil, nil)
			}
			for len(s.connections()) > 0 && time.Since(began) < 4*leaveTimeout {
				c.client.Flush() // as a ping or a new INFO does
				time.Sleep(10 * time.Millisecond)
			}
			if took := time.Since(began); (took >= 2*leaveTimeout) != owed {
				t.Errorf("the connection ended after %s", took)
			}
		})
	}
}

// A client drops what it has not written when it sees the end of the stream, so that must not come right behind an answer. And an
// answer of another client is kept as it was, though that one reuses its buffer.
func TestLeavingClientHasTimeToWrite(t *testing.T) {
	s := start(t, Options{Cluster: "c"})
	s.SetPeerURLs([]string{s.Addr().String()})
	p := dial(t, s)
	p.send(quiet + "SUB _INBOX.a.* 1\r\n")
	p.until()
	c, began := s.connections()[0], time.Now()
	c.leave(ServerShutdown)
	if p.rest(); time.Since(began) < leavePause {
		t.Errorf("the stream ended after %s", time.Since(began))
	}
	service := dial(t, s)
	service.send(quiet)
	for _, n := range []string{"1", "2"} {
		service.until()
		service.send("PUB _INBOX.a." + n + " 1\r\n" + n + "\r\n")
	}
	service.until()
	e, a := &elsewhere{}, s.Broker().Account(broker.GlobalAccount)
	a.SubscribeRemote("_INBOX.a.*", "", e)
	c.leaving.Load().send(a)
	if got, want := e.messages(), "_INBOX.a.1 1|_INBOX.a.2 2"; got != want {
		t.Errorf("elsewhere it got %q, not %q", got, want)
	}
}

// An upload on a slow link can take longer than leaveTimeout.
func TestLeavingClientFinishesItsUpload(t *testing.T) {
	t.Parallel()
	const size, piece = 512 << 10, 1 << 10
	s := start(t, Options{Cluster: "c"})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	p := dial(t, s)
	p.send(quiet)
	p.until()
	c, sent := s.connections()[0], size/2
	p.send(fmt.Sprintf("PUB a %d\r\n%s", size, strings.Repeat("v", sent)))
	for end := time.Now().Add(time.Minute); !c.uploading.Load() && time.Now().Before(end); {
		time.Sleep(leaveLook)
	}
	c.leave(ServerShutdown)
	for end := time.Now().Add(leaveTimeout + leaveSettle); time.Now().Before(end); sent += piece {
		p.send(strings.Repeat("v", piece))
		time.Sleep(leavePause / 2)
	}
	p.send(strings.Repeat("v", size-sent) + "\r\n")
	for end := time.Now().Add(leaveTimeout); c.stats.msgs.Load() == 0; time.Sleep(leaveLook) {
		if time.Now().After(end) {
			t.Fatal("the message was dropped")
		}
	}
}
