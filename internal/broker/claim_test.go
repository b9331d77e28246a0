package broker

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/budget"
)

const (
	testLimit = 64 << 20
	valueSize = 500_000
)

// narrowSocket has no buffer, so all output waits in the broker while it is sent at a rate.
type narrowSocket struct {
	client *Client
	inbox  string
	rate   int
	closed chan struct{}

	mu     sync.Mutex
	stream []byte
}

func (s *narrowSocket) Offer([]byte) (int, bool, error) { return 0, false, nil }
func (s *narrowSocket) Acknowledged() uint64            { return 0 }
func (s *narrowSocket) Unsent() int                     { return 0 }
func (s *narrowSocket) WriteDeadline() time.Duration    { return time.Hour }
func (s *narrowSocket) Flushed()                        {}
func (s *narrowSocket) Abort(bool, error)               { close(s.closed) }

func (s *narrowSocket) StartWriter() {
	go s.client.Drain(func(p []byte) error {
		select {
		case <-time.After(time.Duration(len(p)) * time.Second / time.Duration(s.rate)):
		case <-s.closed:
			return net.ErrClosed
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.stream = append(s.stream, p...)
		return nil
	})
}

func (s *narrowSocket) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}

func (s *narrowSocket) close() {
	s.client.Kill()
	s.client.Close()
	if !s.isClosed() {
		close(s.closed)
	}
}

// messages returns the headers and payloads that have arrived in full, and other operations as their line.
func (s *narrowSocket) messages() (all [][]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for rest := s.stream; len(rest) > 0; {
		line, after, _ := bytes.Cut(rest, []byte("\r\n"))
		f := strings.Fields(string(line))
		n, err := strconv.Atoi(f[len(f)-1])
		switch {
		case err != nil:
			all, rest = append(all, line), after
		case len(after) < n+2:
			return all
		default:
			all, rest = append(all, after[:n]), after[n+2:]
		}
	}
	return all
}

// crowdedSite is a broker with a small budget.
type crowdedSite struct {
	*testing.T
	*Account
	sockets []*narrowSocket
	refused atomic.Int32
}

// inCrowdedSite checks that nothing stays counted after fn.
func inCrowdedSite(t *testing.T, fn func(*crowdedSite)) {
	synctest.Test(t, func(t *testing.T) {
		b := New()
		b.SetBudget(budget.Divide(testLimit))
		s := &crowdedSite{T: t, Account: b.Account(GlobalAccount)}
		fn(s)
		for _, socket := range s.sockets {
			socket.close()
		}
		time.Sleep(time.Second)
		if n := b.waiting.Load(); n != 0 || len(b.payloads.byHash) > 0 || b.Requests.Free() != b.Budget.Requests {
			t.Errorf("%d bytes and %d payloads are still counted, and %d bytes are free for requests", n, len(b.payloads.byHash), b.Requests.Free())
		}
	})
}

func (s *crowdedSite) connect(rate int) *narrowSocket {
	socket := &narrowSocket{inbox: fmt.Sprint("_INBOX.", len(s.sockets)), rate: rate, closed: make(chan struct{})}
	socket.client = s.broker.NewClient(uint64(len(s.sockets)), socket, 64<<20)
	socket.client.Bind(s.Account, Identity{}, Traits{Headers: true})
	subscribe(s.T, socket.client, socket.inbox, "", "1")
	s.sockets = append(s.sockets, socket)
	return socket
}

// get replies with a value as a direct get does.
func (s *crowdedSite) get(to *narrowSocket, value string) {
	claim := new(Claim)
	var run func(done func())
	run = func(done func()) {
		defer done()
		data := payload(value, valueSize)
		if claim.Admit(s.Account, to.inbox, data) {
			s.Publish(nil, to.inbox, "", nil, data)
			claim.Release()
		} else if !claim.Defer(s.Account, Request{From: to.client, Reply: to.inbox, Retry: run, Refuse: func() { s.refused.Add(1) }}) {
			s.refused.Add(1)
		}
	}
	run(func() {})
}

// await returns how long the sockets take to have n messages each, and checks the memory meanwhile.
func (s *crowdedSite) await(n int, sockets ...*narrowSocket) time.Duration {
	s.Helper()
	began := time.Now()
	for _, socket := range sockets {
		for len(socket.messages()) < n {
			held := 0
			for _, other := range s.sockets {
				other.client.out.mu.Lock()
				held += other.client.out.bytes - other.client.out.shared
				other.client.out.mu.Unlock()
			}
			if waiting := s.broker.waiting.Load(); max(waiting, int64(held)) > s.broker.Budget.Output || time.Since(began) > 10*time.Minute {
				s.Fatalf("%d bytes are counted and %d held after %s", waiting, held, time.Since(began))
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return time.Since(began)
}

func TestSlowReadersTakeTurns(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		for i := range 40 {
			socket := s.connect(mbit)
			s.get(socket, fmt.Sprint(i, "a"))
			s.get(socket, fmt.Sprint(i, "b"))
		}
		slow := s.sockets
		time.Sleep(2 * time.Second)
		fast := s.connect(1000 * mbit)
		for i := range 20 {
			s.get(fast, fmt.Sprint("fast", i))
		}
		if took := s.await(20, fast); took > time.Second {
			s.Errorf("a new, fast client took %s", took)
		}
		s.await(2, slow...)
		for i, socket := range slow {
			if got := socket.messages(); !bytes.Equal(got[1], payload(fmt.Sprint(i, "b"), valueSize)) {
				s.Errorf("client %d has received %.10q last", i, got[1])
			}
		}
	})
}

func TestEqualValuesAreHeldOnce(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		for range 60 {
			s.get(s.connect(mbit), "config")
		}
		if took := s.await(1, s.sockets...); took > 4100*time.Millisecond {
			s.Errorf("the fleet took %s, although each link needs 4 s", took)
		}
	})
}

func TestPongOvertakesDeferredReplies(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		socket := s.connect(mbit)
		for i := range 5 {
			s.get(socket, strconv.Itoa(i))
		}
		socket.client.Pong(nil)
		if took := s.await(6, socket); string(socket.messages()[1]) != "PONG" || took > 22*time.Second {
			s.Errorf("the second operation is %.10q, and all took %s", socket.messages()[1], took)
		}
	})
}

func TestDeferredReplyDoesNotOutliveItsPermissions(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		socket := s.connect(mbit)
		s.get(socket, "first")
		s.get(socket, "second")
		permissions, err := auth.Compile(&auth.Rules{Publish: auth.Subjects{Deny: []string{">"}}})
		if err != nil {
			s.Fatal(err)
		}
		socket.client.Bind(s.Account, Identity{Permissions: permissions}, Traits{})
		time.Sleep(time.Minute)
		if got := len(socket.messages()); got != 1 || s.refused.Load() != 1 {
			s.Errorf("%d replies arrived, and %d were refused", got, s.refused.Load())
		}
	})
}

func TestDeferredRepliesAreBounded(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		socket := s.connect(mbit)
		for i := 0; s.refused.Load() == 0; i++ {
			if paused := socket.client.Backlogged(); paused != (i > deferredPauseAt) || i > 2000 {
				s.Fatalf("paused after %d gets: %v", i, paused)
			}
			s.get(socket, "v")
		}
		if free := s.broker.Requests.Free(); free < s.broker.Budget.Requests/2 {
			s.Errorf("%d bytes are left for other requests", free)
		}
	})
}

// Together the clients pipeline far more gets than may be deferred, so they must be paused before any is refused.
func TestPipelinedGetsPauseBeforeTheyAreRefused(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		for range 20 {
			socket := s.connect(mbit)
			for i := 0; !socket.client.Backlogged() && i < 2*deferredPauseAt; i++ {
				s.get(socket, "v")
			}
		}
		if n := s.refused.Load(); n > 0 {
			s.Errorf("%d gets were refused", n)
		}
	})
}

// refusingClassifier takes every message with a header for the reply to a get.
type refusingClassifier struct{ plainClassifier }

const busyStatus = "NATS/1.0 429\r\n\r\n"

func (refusingClassifier) Refusal(m *Msg) []byte {
	if m.Header == nil {
		return nil
	}
	return []byte(busyStatus)
}

func TestMessagesThatCannotWait(t *testing.T) {
	for name, header := range map[string][]byte{"core messages": nil, "replies from another server": []byte("NATS/1.0\r\n\r\n")} {
		t.Run(name, func(t *testing.T) {
			inCrowdedSite(t, func(s *crowdedSite) {
				s.broker.Classifier = refusingClassifier{}
				for i := range 60 {
					s.Publish(nil, s.connect(mbit).inbox, "", header, payload(strconv.Itoa(i), valueSize))
				}
				if waiting := s.broker.waiting.Load(); waiting > s.broker.Budget.Output+3*valueSize {
					s.Errorf("%d bytes wait", waiting)
				}
				small := s.connect(mbit)
				s.Publish(nil, small.inbox, "", header, make([]byte, 10_000))
				time.Sleep(time.Minute)
				first, last := s.sockets[0], s.sockets[59]
				if len(first.messages()[0]) < valueSize || len(small.messages()[0]) < 10_000 {
					s.Error("a message that fits was refused")
				}
				if last.isClosed() != (header == nil) || (header != nil && string(last.messages()[0]) != busyStatus) {
					s.Errorf("the last client has %.20q; closed: %v", last.messages(), last.isClosed())
				}
			})
		})
	}
}

func TestSmallRepliesPauseTheirClient(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		flood, bystander := s.connect(mbit), s.connect(mbit)
		s.get(bystander, "large")
		for !flood.client.Backlogged() {
			if s.broker.waiting.Load() > s.broker.WaitingMax+smallBacklogMax {
				s.Fatal("the client is still read")
			}
			s.Publish(nil, flood.inbox, "", nil, make([]byte, 1000))
		}
		if !s.broker.Crowded() || bystander.client.Backlogged() {
			s.Error("the wrong client is paused, or too early")
		}
	})
}

func TestRelayCountsUntilItHasPassedOn(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		socket := s.connect(1000 * mbit)
		socket.client.Relay(2)
		s.get(socket, "v")
		s.await(1, socket)
		held := s.broker.waiting.Load()
		socket.client.Relayed(valueSize)
		if left := s.broker.waiting.Load(); held != 2*valueSize || left != 0 {
			s.Errorf("%d bytes were counted, and then %d", held, left)
		}
	})
}

// Whatever is shared, paced or closed, each connection receives its messages intact and in order.
func TestSharedPayloadsArriveIntact(t *testing.T) {
	for seed := range uint64(10) {
		inCrowdedSite(t, func(s *crowdedSite) {
			r := rand.New(rand.NewPCG(seed, 0))
			s.broker.WaitingMax = 1 << 20
			var want [][]byte
			for range 4 {
				subscribe(s.T, s.connect((1+r.IntN(20))*mbit).client, "all", "", "2")
			}
			for step := range 60 {
				data := bytes.Repeat([]byte{byte('a' + r.IntN(3))}, []int{0, 10, 5000, sharedMin, chunkLarge, 100_000}[r.IntN(6)])
				want = append(want, data)
				s.DeliverAs(nil, []Class{ClassDirect, ClassWatch}[r.IntN(2)], "all", "", "all", "", nil, data)
				time.Sleep(time.Duration(r.IntN(20)) * time.Millisecond)
				if step == 40 {
					s.sockets[0].close()
				}
			}
			s.await(len(want), s.sockets[1:]...)
			for _, socket := range s.sockets {
				for i, got := range socket.messages() {
					if !bytes.Equal(got, want[i]) {
						s.Fatalf("seed %d: message %d has %d bytes, want %d", seed, i, len(got), len(want[i]))
					}
				}
			}
		})
	}
}

func TestForwardedGetsAreBounded(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		flood, quiet := s.connect(1000*mbit), s.connect(1000*mbit)
		fill := func() (gets int64) {
			for ; !flood.client.Backlogged() && gets < 100_000; gets++ {
				flood.client.Forwarded()
			}
			return gets
		}
		quiet.client.Forwarded()
		if gets := fill(); gets != s.broker.Budget.Reads/forwardedBytes || quiet.client.Backlogged() {
			s.Errorf("%d gets are in flight, or the other client is paused", gets)
		}
		var out Batch
		s.DeliverFrom(&out, Source{}, flood.inbox, flood.inbox, "", nil, nil, true, nil)
		if gets := fill(); gets != 1 {
			s.Errorf("one reply made room for %d gets", gets)
		}
		time.Sleep(2*forwardedCheck + time.Millisecond) // The other server hangs.
		if gets := fill(); gets < 100_000 || s.broker.forwarded.Load() != 0 {
			s.Errorf("the client is paused after %d gets", gets)
		}
	})
}

// This server cannot tell whether the requester has lost its permissions meanwhile.
func TestReplyToAForwardedRequestWaitsOnlyBriefly(t *testing.T) {
	inCrowdedSite(t, func(s *crowdedSite) {
		socket, claim := s.connect(mbit/10), new(Claim)
		s.get(socket, "first")
		request := Request{Reply: socket.inbox, Retry: func(done func()) { claim.Release(); done() }, Refuse: func() { s.refused.Add(1) }}
		if claim.Admit(s.Account, socket.inbox, payload("second", valueSize)) || !claim.Defer(s.Account, request) {
			s.Fatal("the reply is not deferred")
		}
		time.Sleep(2 * relayedWaitMax)
		if s.refused.Load() != 1 {
			s.Error("the reply is not refused")
		}
	})
}

func TestPayloadsWithTheSameHashStayApart(t *testing.T) {
	all := &New().payloads
	first, second := payload("first", sharedMin), payload("second", sharedMin)
	all.byHash[all.hash(second)], _ = all.share(first)
	if p, _ := all.share(second); !bytes.Equal(p.data(), second) {
		t.Errorf("the second payload begins with %.10q", p.data())
	}
}
