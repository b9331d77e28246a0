package server

import (
	"bufio"
	"net"
	"testing"

	"github.com/cleatkv/cleat/internal/broker"
	poll "github.com/cleatkv/cleat/test/wait"
)

func TestExcludedServerEndsLogins(t *testing.T) {
	s := start(t, Options{})
	s.SetExcluded(true)
	for lang, want := range map[string]string{"go": "-ERR '" + errExcluded.Error() + "'|", "nats.js": "PONG|"} {
		p := dial(t, s)
		p.send(`CONNECT {"verbose":false,"lang":"` + lang + "\"}\r\nSUB a 1\r\nPUB a 0\r\n\r\nPING\r\n")
		if got := p.rest(); got != want {
			t.Errorf("%s: got %q, want %q", lang, got, want)
		}
	}
}

func TestSlowServerAnswersRequestsInFlight(t *testing.T) {
	s := start(t, Options{Cluster: "c"})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	a, other := s.Broker().Account(broker.GlobalAccount), &elsewhere{}
	a.Subscribe("svc", "", func(m *broker.Msg) { a.Publish(nil, m.Reply, "", nil, []byte("done")) })
	p := dial(t, s)
	p.send(quiet + "SUB _INBOX.a.* 1\r\n")
	p.until()

	s.connections()[0].Dismiss(broker.DismissSlow)
	p.rest()
	p.send("PUB svc _INBOX.a.1 0\r\n\r\n")
	p.nc.Close()
	a.SubscribeRemote("_INBOX.a.*", "", other)

	poll.For(t, "the connection to end", poll.Holds(func() bool { return len(s.Closed()) == 1 }))
	if got := other.messages(); got != "_INBOX.a.1 done" {
		t.Errorf("the other server got %q", got)
	}
	if got := s.Closed()[0].Reason; got != "Server Not Keeping Up" {
		t.Errorf("the reason is %q", got)
	}
}

// A pipe cannot be half-closed, so its client would not notice that it should move.
func TestSlowServerClosesAPipeImmediately(t *testing.T) {
	s := start(t, Options{Cluster: "c"})
	s.SetPeerURLs([]string{"127.0.0.1:1"})
	near, far := net.Pipe()
	defer near.Close()
	if _, err := s.ServeInProcess(far, nil, 1); err != nil {
		t.Fatal(err)
	}
	p := &peer{t: t, nc: near, r: bufio.NewReader(near)}
	p.readInfo()
	p.send(quiet)
	p.until()

	c := s.connections()[0]
	c.Dismiss(broker.DismissSlow)
	if c.leaving.Load() != nil {
		t.Error("the connection stays open for requests that get no reply")
	}
	p.rest()
}
