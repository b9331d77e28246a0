package broker

import (
	"bytes"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const testPendingMax = 8 << 20

// pacedConn is a full socket whose peer reads 1 MiB in perMiB, or nothing if that is 0.
type pacedConn struct {
	client  *Client
	subject string
	perMiB  time.Duration
	closed  chan struct{}
	slow    atomic.Bool
	acked   atomic.Uint64
}

func (p *pacedConn) Acknowledged() uint64 { return p.acked.Load() }

func (p *pacedConn) Offer([]byte) (int, bool, error) { return 0, false, nil }
func (p *pacedConn) Abort(slow bool, _ error)        { p.slow.Store(slow) }
func (p *pacedConn) Flushed()                        {}

func (p *pacedConn) StartWriter() {
	go p.client.Drain(func(b []byte) error {
		if p.perMiB == 0 {
			<-p.closed
		}
		time.Sleep(p.perMiB * time.Duration(len(b)) >> 20)
		return nil
	})
}

func (p *pacedConn) send(bytes int) {
	p.client.Account().Publish(nil, p.subject, "", nil, make([]byte, bytes))
}

// unreadWorld is a broker in which only the account LIMITED has a quota.
type unreadWorld struct {
	t      *testing.T
	broker *Broker
	lastID uint64
	limit  int // max_pending of new connections

	mu  sync.Mutex
	log bytes.Buffer
}

func (w *unreadWorld) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(p)
}

func testUnread(t *testing.T, test func(*testing.T, *unreadWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &unreadWorld{t: t, broker: New(), limit: testPendingMax}
		w.broker.Logger = slog.New(slog.NewTextHandler(w, nil))
		w.broker.HasQuota = func(account string) bool { return account == "LIMITED" }
		t.Cleanup(func() {
			time.Sleep(time.Minute)
			for _, a := range w.broker.Accounts() {
				if n := a.unread.bytes.Load(); n != 0 || len(a.unread.clients) > 0 {
					t.Errorf("account %s still counts %d bytes of %d connections", a.name, n, len(a.unread.clients))
				}
			}
		})
		test(t, w)
	})
}

// backlogs makes n connections, a millisecond apart, and sends each one message.
func (w *unreadWorld) backlogs(account string, n, bytes int, perMiB time.Duration) (conns []*pacedConn) {
	for range n {
		w.lastID++
		p := &pacedConn{subject: strconv.FormatUint(w.lastID, 10), perMiB: perMiB, closed: make(chan struct{})}
		p.client = w.broker.NewClient(w.lastID, p, w.limit)
		p.client.Bind(w.broker.Account(account), Identity{}, Traits{})
		subscribe(w.t, p.client, p.subject, "", "1")
		w.t.Cleanup(func() {
			p.client.Kill()
			close(p.closed)
		})
		p.send(bytes)
		conns = append(conns, p)
		time.Sleep(time.Millisecond)
	}
	return conns
}

// expectSlow checks that exactly the first n connections were closed.
func expectSlow(t *testing.T, conns []*pacedConn, n int) {
	t.Helper()
	for i, p := range conns {
		if p.slow.Load() != (i < n) {
			t.Errorf("connection %d closed: %t, want %t", i, p.slow.Load(), i < n)
		}
	}
}

func TestUnreadBudgetClosesStalledConnections(t *testing.T) {
	testUnread(t, func(t *testing.T, w *unreadWorld) {
		small := w.backlogs("LIMITED", 50, 1<<20-100, 0)
		unlimited := w.backlogs("OTHER", 8, 7<<20, 0)
		stalled := w.backlogs("LIMITED", 5, 7<<20, 0) // 30 of 32 MiB
		time.Sleep(5 * time.Second)
		expectSlow(t, stalled, 0)

		// A reader takes the account over its budget, but the connection that has been stalled for longest is closed.
		reader := w.backlogs("LIMITED", 1, 7<<20, 200*time.Millisecond)
		time.Sleep(5 * time.Second)
		expectSlow(t, stalled, 1)
		expectSlow(t, reader, 0)
		expectSlow(t, small, 0)
		expectSlow(t, unlimited, 0)
		w.mu.Lock()
		defer w.mu.Unlock()
		if log := w.log.String(); strings.Count(log, "too much unread data") != 1 || !strings.Contains(log, "account=LIMITED") {
			t.Errorf("log: %s", log)
		}
	})
}

func TestUnreadBudgetSparesReaders(t *testing.T) {
	testUnread(t, func(t *testing.T, w *unreadWorld) {
		readers := w.backlogs("LIMITED", 10, 7<<20, 400*time.Millisecond) // Each message takes longer than unreadStall.
		stalled := w.backlogs("LIMITED", 2, 2<<20, 0)
		time.Sleep(5 * time.Second)
		expectSlow(t, readers, 0)
		expectSlow(t, stalled, 2)
	})
}

// A blocked write says nothing about a client that reads a large TLS message, or drains a large socket buffer.
func TestUnreadBudgetCountsAcknowledgementsAsProgress(t *testing.T) {
	testUnread(t, func(t *testing.T, w *unreadWorld) {
		readers := w.backlogs("LIMITED", 8, 7<<20, 0)
		trickling := w.backlogs("LIMITED", 2, 7<<20, 0)
		for range 50 {
			for _, p := range readers {
				p.acked.Add(64 << 10)
			}
			for _, p := range trickling {
				p.acked.Add(8 << 10)
			}
			time.Sleep(100 * time.Millisecond)
		}
		expectSlow(t, readers, 0)
		expectSlow(t, trickling, 2)

		time.Sleep(2 * time.Second) // The readers stop.
		if got := w.broker.Account("LIMITED").unread.bytes.Load(); got > unreadBudgetFactor*testPendingMax {
			t.Errorf("%d bytes are unread after the readers stopped", got)
		}
	})
}

func TestUnreadBudgetClosesLaggingReadersLast(t *testing.T) {
	testUnread(t, func(t *testing.T, w *unreadWorld) {
		w.limit = 16 << 20 // Lagging readers are closed beyond 128 MiB.
		const perMiB = time.Second
		burst := w.backlogs("LIMITED", 10, 15<<20, 50*time.Millisecond)
		time.Sleep(5 * time.Second)
		expectSlow(t, burst, 0)

		// These count as 28 + 55 + 66 MiB.
		largest := w.backlogs("LIMITED", 2, 15<<20, perMiB)
		large := w.backlogs("LIMITED", 5, 12<<20, perMiB)
		paced := w.backlogs("LIMITED", 11, 7<<20, perMiB)
		time.Sleep(15 * time.Second)
		expectSlow(t, largest, 2)
		expectSlow(t, large, 0)
		expectSlow(t, paced, 0)

		paced = w.backlogs("LIMITED", 30, 7<<20, perMiB)
		time.Sleep(15 * time.Second)
		expectSlow(t, paced, 0)
	})
}

func TestUnreadBudgetFollowsAccount(t *testing.T) {
	testUnread(t, func(t *testing.T, w *unreadWorld) {
		conns := w.backlogs("OTHER", 7, 7<<20, 0)
		for _, p := range conns {
			p.client.Bind(w.broker.Account("LIMITED"), Identity{}, Traits{})
			p.client.Send(nil, "PING\r\n")
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		expectSlow(t, conns, 2)
	})
}
