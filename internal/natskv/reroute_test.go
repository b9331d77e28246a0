package natskv

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// balancer is a round-robin load balancer in front of mock servers. A server's name says how it answers.
type balancer struct {
	servers         []string
	dials, requests atomic.Int32
}

func (b *balancer) Dial(_, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	go b.serve(far, b.servers[int(b.dials.Add(1)-1)%len(b.servers)])
	return near, nil
}

func (b *balancer) serve(conn net.Conn, name string) {
	fmt.Fprintf(conn, "INFO {\"server_name\":%q,\"cluster\":\"c\",\"headers\":true,\"max_payload\":1024}\r\n", name)
	head, body := "NATS/1.0\r\n\r\n", `{"error":{"code":503,"err_code":10008}}`
	switch name {
	case "healthy":
		body = `{"seq":1}`
	case "isolated":
		head = "NATS/1.0\r\n" + api.HeaderIsolated + ": true\r\n\r\n"
	}
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		switch f := strings.Split(lines.Text(), " "); f[0] {
		case "PING":
			go fmt.Fprint(conn, "PONG\r\n")
		case "PUB", "HPUB":
			b.requests.Add(1)
			if name != "silent" && strings.HasPrefix(f[2], nats.InboxPrefix) {
				go fmt.Fprintf(conn, "HMSG %s 1 %d %d\r\n%s%s\r\n", f[2], len(head), len(head)+len(body), head, body)
			}
		}
	}
}

func TestReroute(t *testing.T) {
	const put, txn, read, change = "put", "txn", "STREAM.INFO.S", "STREAM.PURGE.S"
	var rows sync.WaitGroup // They mostly wait.
	defer rows.Wait()
	for _, test := range []struct {
		request, servers string
		requests         int32
		class            Class
		cutOff           bool
	}{
		{read, "isolated isolated healthy", 3, ClassOther, false},
		{change, "isolated healthy", 2, ClassOther, false},
		{read, "isolated", reconnectBurst + 1, ClassUnavailable, true},
		{read, "isolated leaderless", 2, ClassUnavailable, false},
		{read, "leaderless", 2, ClassUnavailable, false},
		{read, "silent healthy", 2, ClassOther, false},
		{put, "leaderless healthy", 2, ClassOther, false},
		{put, "silent healthy", 1, ClassNoReply, false},
		{txn, "leaderless healthy", 4, ClassOther, false},
		{txn, "silent healthy", 3, ClassNoReply, false}, // The third message abandons the batch.
		{change, "silent healthy", 1, ClassNoReply, false},
		{change, "isolated silent healthy", 2, ClassNoReply, false},
	} {
		rows.Go(func() {
			b := &balancer{servers: strings.Fields(test.servers)}
			nc, err := nats.Connect("127.0.0.1", nats.SetCustomDialer(b))
			if err != nil {
				t.Error(err)
				return
			}
			defer nc.Close()
			conn := &Conn{Conn: nc, Movable: true}
			js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(2*time.Second), jetstream.WithClientTrace(&jetstream.ClientTrace{
				ResponseReceived: func(_ string, _ []byte, h nats.Header) { conn.NoteReply(h) }}))
			if err != nil {
				t.Error(err)
				return
			}
			if a := NewAPI(js, conn); test.request == put {
				_, err = (&Bucket{js: a}).Write(t.Context(), &Entry{Key: "k"}, nil)
			} else if test.request == txn {
				_, err = (&Bucket{js: a, reportsHistory: true}).Commit(t.Context(), []Op{{Key: "a"}, {Key: "b"}})
			} else {
				err = a.Request(t.Context(), test.request, nil, nil)
			}
			if err := nc.Flush(); err != nil { // A message that needs no reply may still be buffered.
				t.Error(err)
			}
			if n := b.requests.Load(); test.cutOff && n > 1 && n <= test.requests+int32(revisitFor/reconnectInterval) {
				test.requests = n // The count depends on how long the reconnects take.
			}
			if (err == nil) != (test.class == ClassOther) || Classify(err) != test.class || errors.Is(err, ErrCutOff) != test.cutOff || b.requests.Load() != test.requests {
				t.Errorf("%+v: %v after %d requests", test, err, b.requests.Load())
			}
		})
	}
}
