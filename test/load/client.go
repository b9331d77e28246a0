package load

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// Traffic is a load of puts and gets on one bucket. Its clients write protocol frames directly, because a client
// library uses about as much CPU time as the servers that it is meant to saturate.
type Traffic struct {
	Bucket     string
	Keys       int // Key(0) to Key(Keys-1)
	Clients    int // connections, spread over the servers
	GetPercent int

	// Each client keeps Window requests in flight. If Rate is set instead, the clients together offer that many
	// requests per second, whatever the servers answer.
	Window int
	Rate   int
}

// Outcome counts the requests of a Traffic. Requests that were in flight at the end are only in Sent.
type Outcome struct {
	Sent, Succeeded, Rejected int64
	Latencies                 []time.Duration // of successful requests; a sample if Window is not 1
}

// Run applies the load for the given time.
func (t Traffic) Run(servers []*process.Server, d time.Duration) (Outcome, error) {
	clients := make([]*client, t.Clients)
	for i := range clients {
		conn, err := net.Dial("tcp", servers[i%len(servers)].Addr)
		if err != nil {
			return Outcome{}, err
		}
		defer conn.Close()
		random := rand.New(rand.NewPCG(uint64(i), 2))
		clients[i] = &client{
			Traffic: t, conn: conn, random: random, value: Value(random), inbox: fmt.Sprintf("_INBOX.%016x.", rand.Uint64()),
		}
	}
	keys := make([]string, t.Keys)
	for i := range keys {
		keys[i] = "$KV." + t.Bucket + "." + Key(i)
	}
	began := time.Now()
	errs := make([]error, len(clients))
	var wg sync.WaitGroup
	for i, c := range clients {
		c.subjects, c.began = keys, began
		wg.Go(func() { errs[i] = c.run(began.Add(d)) })
	}
	wg.Wait()
	var all Outcome
	for _, c := range clients {
		all.Sent += c.sent.Load()
		all.Succeeded += c.outcome.Succeeded
		all.Rejected += c.outcome.Rejected
		all.Latencies = append(all.Latencies, c.outcome.Latencies...)
	}
	return all, errors.Join(errs...)
}

// client is one connection of a Traffic. The last token of a reply subject is the time at which the request was sent.
type client struct {
	Traffic
	conn     net.Conn
	inbox    string
	subjects []string
	began    time.Time
	sent     atomic.Int64
	outcome  Outcome // owned by the reader

	// Owned by the goroutine that sends requests.
	random *rand.Rand
	value  []byte
	frames []byte
}

func (c *client) run(end time.Time) error {
	if err := c.conn.SetDeadline(end); err != nil {
		return err
	}
	_, err := fmt.Fprintf(c.conn, "CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\nSUB %s* 1\r\n", c.inbox)
	if err == nil {
		var sender sync.WaitGroup
		if c.Rate > 0 {
			sender.Go(c.offer)
		}
		err = c.receive()
		c.conn.Close()
		sender.Wait()
	}
	if ne, ok := errors.AsType[net.Error](err); ok && ne.Timeout() {
		return nil
	}
	return err
}

// offer sends requests at the client's share of the rate until the connection fails, which the reader reports. Requests
// that are overdue because the server stopped reading are sent as soon as it continues.
func (c *client) offer() {
	const burstMax = 1024
	for {
		due := int64(time.Since(c.began).Seconds()*float64(c.Rate)/float64(c.Clients)) - c.sent.Load()
		if c.send(int(min(due, burstMax))) != nil {
			return
		}
		if due < burstMax {
			time.Sleep(2 * time.Millisecond)
		}
	}
}

func (c *client) send(requests int) error {
	b, now := c.frames[:0], int64(time.Since(c.began))
	for range requests {
		value := c.value
		b = append(b, "PUB "...)
		if c.random.IntN(100) < c.GetPercent {
			b = append(append(append(b, "$JS.API.DIRECT.GET.KV_"...), c.Bucket...), '.')
			value = nil
		}
		b = append(append(b, c.subjects[c.random.IntN(len(c.subjects))]...), ' ')
		b = append(strconv.AppendInt(append(b, c.inbox...), now, 10), ' ')
		b = append(strconv.AppendInt(b, int64(len(value)), 10), "\r\n"...)
		b = append(append(b, value...), "\r\n"...)
	}
	c.frames = b
	_, err := c.conn.Write(b)
	c.sent.Add(int64(requests))
	return err
}

// receive reads replies until the connection fails. With a window, it also sends a request for each reply.
func (c *client) receive() error {
	r := bufio.NewReaderSize(c.conn, 64<<10)
	for free := c.Window; ; {
		if c.Rate == 0 && free > 0 && r.Buffered() == 0 {
			if err := c.send(free); err != nil {
				return err
			}
			free = 0
		}
		line, err := r.ReadSlice('\n')
		if err != nil {
			return err
		}
		switch {
		case bytes.HasPrefix(line, []byte("MSG ")), bytes.HasPrefix(line, []byte("HMSG ")):
			err = c.reply(r, line)
			free++
		case bytes.HasPrefix(line, []byte("PING")):
			_, err = c.conn.Write([]byte("PONG\r\n"))
		case bytes.HasPrefix(line, []byte("-ERR")):
			err = fmt.Errorf("the server closed the connection: %s", bytes.TrimSpace(line))
		}
		if err != nil {
			return err
		}
	}
}

// reply counts the message that begins with line, and consumes its payload.
func (c *client) reply(r *bufio.Reader, line []byte) error {
	const sampleEvery = 64
	_, stamp, _ := bytes.Cut(line, []byte(c.inbox))
	stamp, _, _ = bytes.Cut(stamp, []byte(" "))
	sent, errStamp := strconv.ParseInt(string(stamp), 10, 64)
	size, errSize := strconv.Atoi(string(bytes.TrimSpace(line[bytes.LastIndexByte(line, ' '):])))
	if errStamp != nil || errSize != nil {
		return fmt.Errorf("unexpected message %q", line)
	}
	payload, err := r.Peek(size + 2)
	if err != nil {
		return err
	}
	if o := &c.outcome; bytes.HasPrefix(payload, []byte("NATS/1.0 ")) || bytes.Contains(payload, []byte(`"error"`)) {
		o.Rejected++
	} else if o.Succeeded++; c.Window == 1 || o.Succeeded%sampleEvery == 0 {
		o.Latencies = append(o.Latencies, time.Since(c.began)-time.Duration(sent))
	}
	_, err = r.Discard(len(payload))
	return err
}
