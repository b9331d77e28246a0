package peer

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"
)

// stranger is a server of nats-server. It has the same configuration, and routes of its own kind: a cluster has either those
// or ours. When it is called it introduces itself at once by INFO, with its name; when it calls, by CONNECT, with its id.
type stranger struct {
	Name    string `json:"server_name"` // these three of INFO
	Version string `json:"version"`
	ID      string `json:"server_id"`
	Caller  string `json:"name"` // of CONNECT: the id
}

func (s *stranger) Error() string {
	text := "nats-server"
	if s.Version != "" {
		text += " " + s.Version
	}
	if called := cmp.Or(s.Name, s.Caller); called != "" {
		text += fmt.Sprintf(", %q", called)
	}
	return text
}

// strangerAgain is when an address is tried again where a stranger has answered: it logs each time.
const strangerAgain = 10 * time.Second

var strangerWords = []string{"INFO ", "CONNECT "}

// stranger reads how a server of nats-server introduces itself, if the other side is one. No frame begins so: it would be
// longer than any.
func (r *reader) stranger() *stranger {
	for _, word := range strangerWords {
		if b, _ := r.r.Peek(len(word)); string(b) != word { // Of the longer one the first letters tell, or it is a frame.
			continue
		}
		line, err := r.r.ReadSlice('\n') // As much as the buffer holds.
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return &stranger{}
		}
		s := &stranger{}
		_ = json.Unmarshal(line[len(word):], s) // One that does not say who it is, is one too.
		return s
	}
	return nil
}

// strangerBehindTLS reports whether a handshake failed since the other side spoke first, or in plain, as nats-server does.
func strangerBehindTLS(err error) bool {
	var e tls.RecordHeaderError
	return errors.As(err, &e) && (string(e.RecordHeader[:]) == "INFO " || string(e.RecordHeader[:]) == "CONNE")
}

// ask finds out who the stranger at an address is that cannot be understood for TLS: nothing is said to it.
func (t *Transport) ask(ctx context.Context, address string) *stranger {
	conn, err := t.opts.Dial(ctx, address)
	if err != nil {
		return &stranger{}
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(helloTimeout))
	return cmp.Or(newReader(conn).stranger(), &stranger{})
}

// meet notes that a stranger answers at an address.
func (t *Transport) meet(tg *target, s *stranger) {
	t.mu.Lock()
	tg.stranger = s
	t.mu.Unlock()
	t.recordFailure(tg, fmt.Sprintf("this address belongs to %v, which cannot cluster with cleat", s), true)
	t.warn("Route leads to nats-server, which cannot cluster with cleat; remove the route or run cleat there",
		"address", tg.dialed(), "server", s.Error())
}

// metBy says that a stranger has called, in the log and to him.
func (t *Transport) metBy(s *stranger, conn net.Conn) {
	t.mu.Lock()
	for _, tg := range t.mu.targets { // order: one has an id
		if other := tg.stranger; other != nil && other.ID != "" && other.ID == s.Caller {
			s = other // Called as well, it has told its name.
		}
	}
	t.mu.Unlock()
	t.warn("Refused a route from nats-server, which cannot cluster with cleat; remove this server from its routes or run cleat there",
		"address", hostOf(conn.RemoteAddr()), "server", s.Error())
	fmt.Fprintf(conn, "-ERR 'This is cleat server %s, which cannot cluster with nats-server'\r\n", strings.Map(printable, t.opts.Name))
}

func printable(r rune) rune {
	if r < ' ' || r == '\'' || r == 0x7f {
		return -1
	}
	return r
}
