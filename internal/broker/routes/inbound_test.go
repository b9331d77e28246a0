package routes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// socket records the writes to a client.
type socket struct {
	broker.Conn
	writes []string
}

func (s *socket) Offer(p []byte) (int, bool, error) {
	s.writes = append(s.writes, string(p))
	return len(p), true, nil
}

func subscriber(t *testing.T, b *broker.Broker, subject, queue string) *socket {
	s := new(socket)
	c := b.NewClient(1, s, 64<<20)
	c.Bind(b.Account("A"), broker.Identity{}, broker.Traits{Headers: true})
	if err := c.Subscribe(subject, queue, "1"); err != nil {
		t.Fatal(err)
	}
	return s
}

// lastFrame keeps the frame that was sent last.
type lastFrame struct {
	servers
	payload []byte
}

func (l *lastFrame) SendFlow(_ uint64, _ peer.Lane, _ peer.Flow, _ peer.Kind, build func([]byte) []byte) error {
	l.payload = build(nil)
	return nil
}

func encode(m broker.Msg, queues ...string) []byte {
	l := new(lastFrame)
	f := far{r: &Routes{cluster: l}}
	f.Forward(broker.New().Account("A"), m.Subject, &m, true, queues)
	return l.payload
}

func TestMessagesOfATurnShareOneWrite(t *testing.T) {
	b := broker.New()
	plain, member := subscriber(t, b, "s.*", ""), subscriber(t, b, "s.*", "q")
	in, want := inbound{r: &Routes{broker: b}}, ""
	for i := range 50 {
		subject := fmt.Sprint("s.", i)
		payload := encode(broker.Msg{Subject: subject, Reply: "r", Data: []byte("x")}, "other", "q")
		if err := in.Frame(2, peer.KindMessage, payload); err != nil {
			t.Fatal(err)
		}
		clear(payload) // It is only lent.
		want += "MSG " + subject + " 1 r 1\r\nx\r\n"
	}
	in.TurnEnd()
	for _, s := range []*socket{plain, member} {
		if len(s.writes) != 1 || s.writes[0] != want {
			t.Errorf("the client got %q, want one write of %q", s.writes, want)
		}
	}
}

func TestFanOutOfATurnIsBounded(t *testing.T) {
	b := broker.New()
	var last *socket
	for range 2000 {
		last = subscriber(t, b, "s", "")
	}
	in := inbound{r: &Routes{broker: b}}
	if err := in.Frame(2, peer.KindMessage, encode(broker.Msg{Subject: "s", Data: []byte(strings.Repeat("x", 1000))})); err != nil {
		t.Fatal(err)
	}
	if len(last.writes) != 1 {
		t.Error("2 MB of output wait for the end of the turn")
	}
}

func TestTruncatedMessageIsRefused(t *testing.T) {
	in := inbound{r: &Routes{broker: broker.New()}}
	payload := encode(broker.Msg{Subject: "s", Reply: "r", Header: []byte("NATS/1.0\r\n\r\n")}, "q")
	for n := range payload {
		if in.Frame(2, peer.KindMessage, payload[:n]) == nil {
			t.Errorf("the first %d of %d bytes were accepted", n, len(payload))
		}
	}
}
