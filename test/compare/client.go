package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/test/load"
)

// client runs operations sequentially on its own connection. It implements only the minimum of the protocol, because on
// a small machine an expensive client would distort the servers' results.
type client struct {
	conn    net.Conn
	in      *bufio.Reader
	out     []byte
	random  *rand.Rand
	value   []byte
	replies string // the subject for answers
}

// patience is how long a client waits for a reply before the measurement fails.
const patience = 30 * time.Second

func dial(addr string, number int) (*client, error) {
	conn, err := net.DialTimeout("tcp", addr, patience)
	if err != nil {
		return nil, err
	}
	random := rand.New(rand.NewPCG(uint64(number), 1))
	c := &client{conn: conn, in: bufio.NewReader(conn), random: random, value: load.Value(random), replies: fmt.Sprintf("_INBOX.compare.%d", number)}
	conn.SetDeadline(time.Now().Add(patience))
	_, err = fmt.Fprintf(conn, "CONNECT {\"verbose\":false,\"protocol\":1,\"headers\":true,\"no_responders\":true}\r\nSUB %s 1\r\n", c.replies)
	return c, err
}

// operation writes a request for a key to the client's buffer, and validates the reply.
type operation struct {
	name    string
	request func(c *client, key string)
	check   func(headers, body []byte) error
}

var operations = []operation{
	{"puts", func(c *client, key string) {
		c.out = fmt.Appendf(c.out[:0], "PUB $KV.%s.%s %s %d\r\n%s\r\n", bucket, key, c.replies, len(c.value), c.value)
	}, func(headers, body []byte) error {
		if len(headers) > 0 || !bytes.Contains(body, []byte(`"seq"`)) {
			return fmt.Errorf("a put was answered with %q %q", headers, body)
		}
		return nil
	}},
	{"gets", func(c *client, key string) {
		c.out = fmt.Appendf(c.out[:0], "PUB $JS.API.DIRECT.GET.KV_%s.$KV.%[1]s.%s %s 0\r\n\r\n", bucket, key, c.replies)
	}, func(headers, body []byte) error {
		if len(headers) == 0 || len(body) != load.ValueBytes {
			return fmt.Errorf("a get was answered with %q %q", headers, body)
		}
		return nil
	}},
}

// run repeats an operation, and returns the latencies of those that ended between from and until.
func (c *client) run(o operation, from, until time.Time) (took []time.Duration, err error) {
	c.conn.SetDeadline(until.Add(patience))
	for {
		began := time.Now()
		o.request(c, load.Key(c.random.IntN(hotKeys)))
		if _, err := c.conn.Write(c.out); err != nil {
			return nil, err
		}
		headers, body, err := c.answer()
		if err == nil {
			err = o.check(headers, body)
		}
		if err != nil {
			return nil, err
		}
		now := time.Now()
		if now.After(until) {
			return took, nil
		}
		if now.After(from) {
			took = append(took, now.Sub(began))
		}
	}
}

// answer reads the next message. The result is valid until the next call.
func (c *client) answer() (headers, body []byte, err error) {
	for {
		line, err := c.in.ReadSlice('\n')
		if err != nil {
			return nil, nil, err
		}
		words := bytes.Fields(line)
		switch {
		case len(words) == 0:
			return nil, nil, errors.New("an empty line instead of an answer")
		case bytes.Equal(words[0], []byte("PING")):
			if _, err := c.conn.Write([]byte("PONG\r\n")); err != nil {
				return nil, nil, err
			}
		case bytes.Equal(words[0], []byte("MSG")):
			return c.payload(0, words[len(words)-1])
		case bytes.Equal(words[0], []byte("HMSG")):
			n, err := strconv.Atoi(string(words[len(words)-2]))
			if err != nil {
				return nil, nil, err
			}
			return c.payload(n, words[len(words)-1])
		case bytes.Equal(words[0], []byte("-ERR")):
			return nil, nil, fmt.Errorf("the server said %q", line)
		}
	}
}

// payload reads a message, whose headers are its first bytes.
func (c *client) payload(headers int, size []byte) (head, body []byte, err error) {
	n, err := strconv.Atoi(string(size))
	if err != nil || n < headers {
		return nil, nil, fmt.Errorf("a message of %q bytes with %d of headers", size, headers)
	}
	all, err := c.in.Peek(n + 2)
	if err != nil {
		return nil, nil, err
	}
	_, err = c.in.Discard(n + 2)
	return all[:headers], all[headers:n], err
}
