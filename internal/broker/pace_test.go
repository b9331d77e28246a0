package broker

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const mbit = 125_000

// slowSocket has an unbounded buffer, which drains at a rate. It records when each message arrives.
type slowSocket struct {
	mu       sync.Mutex
	client   *Client
	rate     int       // bytes per second; 0: the peer reads nothing
	free     time.Time // when the buffer will be empty
	stuck    int       // the bytes in the buffer if rate is 0
	arrivals []arrival
	head     []byte // of a message whose shared payload follows
	slow     bool
	flushed  bool
}

type arrival struct {
	sid, text string // the start of the payload, or the line of another operation
	at        time.Time
}

func (s *slowSocket) Offer(p []byte) (int, bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rate == 0 {
		s.stuck += len(p)
		return len(p), true, nil
	}
	rest := append(s.head, p...)
	for s.head = nil; len(rest) > 0; {
		line, _, _ := strings.Cut(view(rest), "\r\n")
		a, size := arrival{text: strings.Clone(line)}, len(line)+2
		if f := strings.Fields(line); strings.HasSuffix(f[0], "MSG") {
			n, _ := strconv.Atoi(f[len(f)-1])
			if size+n > len(rest) {
				s.head = rest
				break
			}
			a.sid, a.text = strings.Clone(f[2]), strings.TrimRight(string(rest[size:size+min(n, 16)]), "\x00")
			size += n + 2
		}
		if now := time.Now(); s.free.Before(now) {
			s.free = now
		}
		s.free = s.free.Add(time.Duration(size) * time.Second / time.Duration(s.rate))
		a.at, rest = s.free, rest[size:]
		s.arrivals = append(s.arrivals, a)
	}
	return len(p), true, nil
}

func (s *slowSocket) Unsent() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stuck + int(max(0, time.Until(s.free).Seconds()*float64(s.rate)))
}

func (s *slowSocket) Acknowledged() uint64         { return 0 }
func (s *slowSocket) WriteDeadline() time.Duration { return 10 * time.Second }
func (s *slowSocket) StartWriter()                 { panic("the socket takes everything") }
func (s *slowSocket) Flushed()                     { s.flushed = true }

func (s *slowSocket) Abort(slow bool, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slow = slow
}

func (s *slowSocket) wasClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.slow
}

// received returns what was written for a subscription so far.
func (s *slowSocket) received(sid string) (list []arrival) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.arrivals {
		if a.sid == sid {
			list = append(list, a)
		}
	}
	return list
}

// ping returns how long a PONG would take now.
func (s *slowSocket) ping() time.Duration {
	s.client.Send(nil, "PONG\r\n")
	s.client.Flush()
	pongs := s.received("")
	return time.Until(pongs[len(pongs)-1].at)
}

func (s *slowSocket) pending() int {
	_, _, pending := s.client.Output()
	return pending
}

// connectSlow connects a client that has subscribed to _INBOX.<sid> for each of the sids.
func connectSlow(t *testing.T, a *Account, rate int, sids ...string) *slowSocket {
	t.Helper()
	s := &slowSocket{rate: rate}
	s.client = a.Broker().NewClient(1, s, testPendingMax)
	s.client.Bind(a, Identity{}, Traits{Headers: true})
	for _, sid := range sids {
		subscribe(t, s.client, "_INBOX."+sid, "", sid)
	}
	t.Cleanup(func() {
		s.client.Kill()
		s.client.Close()
	})
	return s
}

func payload(text string, size int) []byte {
	return append([]byte(text), make([]byte, max(0, size-len(text)))...)
}

// deliverValues sends n numbered values as a watcher does.
func deliverValues(a *Account, sid string, n, size int) { deliverAs(a, ClassWatch, sid, n, size) }

func deliverAs(a *Account, class Class, sid string, n, size int) {
	var out Batch
	for i := range n {
		a.DeliverAs(&out, class, "_INBOX."+sid, "", "$KV.b.k", "$JS.ACK.KV_b.w.1", nil, distinct(payload(strconv.Itoa(i), size)))
	}
	out.Flush()
}

// distinct makes a large payload differ from all others, so that it is not shared.
func distinct(data []byte) []byte {
	if len(data) >= sharedMin {
		binary.LittleEndian.PutUint64(data[len(data)-8:], rand.Uint64())
	}
	return data
}

func roomOf(a *Account, to string, ahead int) int {
	room, _ := a.Room(to, ahead)
	return room
}

// plainClassifier keeps the reported classes, and takes a consumer's info for its deliver subject.
type plainClassifier struct{}

func (plainClassifier) Classify(m *Msg) Class             { return m.Class }
func (plainClassifier) Refusal(*Msg) []byte               { return nil }
func (plainClassifier) DeliverSubject(info []byte) string { return string(info) }

func TestPacingKeepsTheLinkBusyAndLetsPongsPass(t *testing.T) {
	for _, rate := range []int{mbit, 10 * mbit, 1000 * mbit} {
		synctest.Test(t, func(t *testing.T) {
			a := New().Account(GlobalAccount)
			s := connectSlow(t, a, rate, "w")
			began, needed := time.Now(), 2000*2040*time.Second/time.Duration(rate)
			deliverValues(a, "w", 2000, 2000)
			for i := 0; i < 1000 && s.pending() > 0; i++ {
				if took := s.ping(); took > 350*time.Millisecond {
					t.Fatalf("%d bytes/s: a PONG takes %v", rate, took)
				}
				time.Sleep(97 * time.Millisecond)
			}
			got := s.received("w")
			if len(got) != 2000 {
				t.Fatalf("%d bytes/s: %d values arrived", rate, len(got))
			}
			if took := got[1999].at.Sub(began); took > needed*102/100+10*time.Millisecond {
				t.Errorf("%d bytes/s: took %v, but the link needs only %v", rate, took, needed)
			}
		})
	}
}

func TestPongOvertakesABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "backup")
		for range 16 {
			a.PublishAs(nil, ClassChunk, ContentOther, "_INBOX.backup", "$JS.SNAPSHOT.ACK.KV_b.x.1.1", nil, make([]byte, 128<<10))
		}
		if took := s.ping(); took > 1500*time.Millisecond {
			t.Errorf("a PONG takes %v", took)
		}
	})
}

func TestQuietWatcherIsNotDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		sids := []string{"quiet"}
		for i := range 100 {
			sids = append(sids, strconv.Itoa(i))
		}
		s := connectSlow(t, a, mbit, sids...)
		deliverValues(a, "quiet", 1, 900_000)
		if len(s.received("quiet")) != 1 {
			t.Fatal("a change on an idle connection was held")
		}
		time.Sleep(time.Minute)
		for _, sid := range sids[1:] {
			deliverValues(a, sid, 30, 2000)
		}
		time.Sleep(10 * time.Second)
		sent := time.Now()
		deliverValues(a, "quiet", 1, 100)
		time.Sleep(time.Second)
		if got := s.received("quiet"); len(got) != 2 || got[1].at.Sub(sent) > 400*time.Millisecond {
			t.Errorf("a change at %v waited for the other watchers: %v", sent, got)
		}
	})
}

func TestWatchersShareTheLinkByBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, 10*mbit, "large", "small")
		deliverValues(a, "large", 30, 100_000)
		deliverValues(a, "small", 3000, 1000)
		time.Sleep(2 * time.Second)
		if large, small := 100*len(s.received("large")), len(s.received("small")); small < large-300 || large < small-300 {
			t.Errorf("%d kB of large values, and %d kB of small ones", large, small)
		}
	})
}

// Each watcher refills its lane only when it has run empty.
func TestSmallValuesGetTheirShareBesideLargeOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		sids := []string{"small"}
		for i := range 19 {
			sids = append(sids, strconv.Itoa(i))
		}
		s := connectSlow(t, a, 2*mbit, sids...)
		for range 400 {
			for _, sid := range sids {
				switch {
				case roomOf(a, "_INBOX."+sid, 0) == 0:
				case sid == "small":
					deliverValues(a, sid, 80, 160)
				default:
					deliverValues(a, sid, 1, 100_000)
				}
			}
			time.Sleep(250 * time.Millisecond)
		}
		if got, share := 200*len(s.received("small")), 100*2*mbit/20; got < share/2 || got > share*3/2 {
			t.Errorf("the small values got %d bytes, but their share is %d", got, share)
		}
	})
}

func TestOtherTrafficDoesNotStarveWatchers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, 10*mbit, "w", "plain")
		send := func(bytes int) {
			var out Batch
			a.Publish(&out, "_INBOX.plain", "", nil, make([]byte, bytes))
			out.Flush()
		}
		send(600_000)
		deliverValues(a, "w", 200, 2000)
		for range 100 { // The socket always has half a second of other messages.
			send(125_000)
			time.Sleep(100 * time.Millisecond)
		}
		if n := len(s.received("w")); n != 200 {
			t.Errorf("%d of 200 values were sent", n)
		}
	})
}

func TestConsumerInfoFollowsADelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "busy", "new", "reply")
		deliverValues(a, "busy", 100, 2000)
		deliverValues(a, "new", 3, 10)
		var out Batch
		a.Broker().Classifier = plainClassifier{}
		a.PublishAs(&out, ClassInfo, ContentOther, "_INBOX.reply", "", nil, []byte("_INBOX.new"))
		out.Flush()
		if first, reply := s.received("new"), s.received("reply"); len(first) != 1 || !first[0].at.Before(reply[0].at) {
			t.Errorf("deliveries %v, reply %v", first, reply)
		}
	})
}

func TestNoHeartbeatArrivesAmongDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		connectSlow(t, a, mbit, "w")
		beat := func() int { return a.DeliverAs(nil, ClassHeartbeat, "_INBOX.w", "", "_INBOX.w", "", nil, nil) }
		deliverValues(a, "w", 100, 2000)
		early := beat()
		time.Sleep(time.Minute)
		if late := beat(); early != 0 || late != 1 {
			t.Errorf("%d heartbeats were sent behind waiting values, and %d after them", early, late)
		}
	})
}

func TestAcknowledgedDeliveriesPrecedeAPong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "worker")
		var out Batch
		for range 100 {
			a.Deliver(&out, "_INBOX.worker", "", "$KV.b.k", "$JS.ACK.KV_b.w.1", nil, make([]byte, 2000))
		}
		s.client.Unsubscribe("worker", 0)
		s.ping()
		if n := len(s.received("worker")); n != 100 {
			t.Errorf("%d of 100 messages precede the PONG", n)
		}
	})
}

func TestUnsubscribeDiscardsOnlyTheDeliveriesOfARemoteWatcher(t *testing.T) {
	for _, watcher := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a := New().Account(GlobalAccount)
			s := connectSlow(t, a, mbit, "c")
			var out Batch
			from := Source{Class: ClassPaced}
			if watcher {
				from.Class = ClassWatch
			}
			for range 100 {
				a.DeliverFrom(&out, from, "_INBOX.c", "$KV.b.k", "$JS.ACK.KV_b.c.1", nil, make([]byte, 2000), true, nil)
			}
			out.Flush()
			s.client.Unsubscribe("c", 0)
			if n := len(s.received("c")); (n < 100) != watcher || s.pending() != 0 {
				t.Errorf("watcher is %t: %d of 100 messages were sent, and %d bytes wait", watcher, n, s.pending())
			}
		})
	}
}

func TestEndOfAPacedSubscription(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "stopped", "limited", "open")
		s.client.Unsubscribe("limited", 100)
		for _, sid := range []string{"stopped", "limited", "open"} {
			deliverValues(a, sid, 100, 2000)
		}
		before := len(s.received("stopped"))
		s.client.Unsubscribe("stopped", 0)
		s.client.Finish()
		got := []int{len(s.received("stopped")), len(s.received("limited")), len(s.received("open"))}
		if before > 20 || !slices.Equal(got, []int{before, 100, 100}) || !s.flushed || s.pending() != 0 {
			t.Errorf("received %v, %d before the end; flushed: %v; pending: %d", got, before, s.flushed, s.pending())
		}
	})
}

func TestOnlyAClientThatReadsNothingIsClosed(t *testing.T) {
	for _, c := range []struct {
		rate, values int
		closed       bool
	}{{0, 3000, true}, {0, 1000, false}, {mbit / 20, 3000, false}} {
		synctest.Test(t, func(t *testing.T) {
			a := New().Account(GlobalAccount)
			s := connectSlow(t, a, c.rate, "w")
			deliverValues(a, "w", c.values, 2000)
			time.Sleep(9 * time.Second)
			early := s.wasClosed()
			time.Sleep(time.Minute)
			if early || s.wasClosed() != c.closed {
				t.Errorf("%+v: closed before the deadline: %v, after it: %v", c, early, s.wasClosed())
			}
		})
	}
}

// fill delivers as long as there is room, and returns the bytes that then wait.
func (s *slowSocket) fill(a *Account, sid string, ahead int) int {
	for i := 0; i < 1000 && roomOf(a, "_INBOX."+sid, ahead) > 0; i++ {
		deliverValues(a, sid, 1, 100_000)
	}
	return s.pending()
}

func TestRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "w", "quiet")
		if n := s.fill(a, "w", 0); n > 2*refillMin {
			t.Errorf("%d bytes of initial values wait", n)
		}
		if n := s.fill(a, "w", math.MaxInt); n < testPendingMax || n > testPendingMax+200_000 || s.wasClosed() {
			t.Errorf("%d bytes of changes wait; closed: %v", n, s.wasClosed())
		}
		if roomOf(a, "_INBOX.quiet", math.MaxInt) == 0 || roomOf(a, "_INBOX.nobody", 0) == 0 {
			t.Error("another watcher has no room")
		}
	})
}

func TestObserverHoldsBackNoWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		connectSlow(t, a, mbit, ">")
		deliverValues(a, "w", 1000, 2000)
		if roomOf(a, "_INBOX.w", 0) == 0 {
			t.Error("the watcher waits for a subscriber of all inboxes")
		}
	})
}

func TestWatchersStayWithinTheUnreadBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New()
		b.HasQuota = func(string) bool { return true }
		a := b.Account(GlobalAccount)
		var sockets []*slowSocket
		t.Cleanup(func() { time.Sleep(time.Second) })
		for i := range 20 {
			s := &slowSocket{rate: mbit}
			s.client = b.NewClient(uint64(i), s, testPendingMax)
			s.client.Bind(a, Identity{}, Traits{})
			subscribe(t, s.client, fmt.Sprint("_INBOX.", i), "", "w")
			defer s.client.Kill()
			s.fill(a, strconv.Itoa(i), math.MaxInt)
			sockets = append(sockets, s)
		}
		time.Sleep(5 * time.Second)
		if i := slices.IndexFunc(sockets, (*slowSocket).wasClosed); i >= 0 {
			t.Errorf("client %d was closed although it reads", i)
		}
	})
}

// route connects the account of a watcher's server to that of its client's server.
type route struct{ to *Account }

func (r route) Forward(_ *Account, to string, m *Msg, plain bool, queues []string) {
	var out Batch
	r.to.DeliverFrom(&out, Source{Class: m.Class}, to, m.Subject, m.Reply, m.Header, m.Data, plain, queues)
	out.Flush()
}

type crowdedRoute struct{ route }

func (crowdedRoute) Crowded() bool              { return true }
func (crowdedRoute) Deferred() *DeferredReplies { return new(DeferredReplies) }

func TestWatcherWaitsForACrowdedRoute(t *testing.T) {
	a := New().Account(GlobalAccount)
	a.SubscribeRemote("_INBOX.>", "", crowdedRoute{})
	a.SubscribeRemote("_INBOX.w.*", "", crowdedRoute{})
	if roomOf(a, "_INBOX.w.1", 0) != 0 || roomOf(a, "_INBOX.observed", 0) == 0 {
		t.Error("only the watcher whose own client is behind the route must wait")
	}
}

// routedAccounts returns an account on a client's server, and the same account on its watcher's server.
func routedAccounts() (near, far *Account) {
	near, far = New().Account(GlobalAccount), New().Account(GlobalAccount)
	proxies := make(map[string]*Sub)
	near.WatchLocal(func(subj, queue string, on bool) {
		if on {
			proxies[subj] = far.SubscribeRemote(subj, queue, route{near})
		} else {
			proxies[subj].Close()
		}
	})
	return near, far
}

func TestWatcherOnAnotherServerIsPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := routedAccounts()
		s := connectSlow(t, near, 10*mbit, "w", "quiet")
		sent := 0
		for i := 0; i < 100_000 && sent < 300; i++ {
			if roomOf(far, "_INBOX.w", 0) > 0 {
				deliverValues(far, "w", 1, 100_000)
				sent++
			}
			time.Sleep(time.Millisecond)
			if roomOf(far, "_INBOX.quiet", 0) == 0 || s.pending() > testPendingMax+500_000 {
				t.Fatalf("%d bytes wait, or the quiet watcher is paused", s.pending())
			}
		}
		time.Sleep(10 * time.Second)
		if n := len(s.received("w")); n != 300 || roomOf(far, "_INBOX.w", 0) == 0 {
			t.Errorf("%d of 300 values arrived, or the watcher is still paused", n)
		}
	})
}

func TestPauseEnds(t *testing.T) {
	for name, end := range map[string]func(*slowSocket){
		"half empty": func(*slowSocket) { time.Sleep(5 * time.Second) },
		"closed":     func(s *slowSocket) { s.client.Kill() },
	} {
		synctest.Test(t, func(t *testing.T) {
			near, far := routedAccounts()
			s := connectSlow(t, near, 10*mbit, "w")
			deliverValues(far, "w", 90, 100_000)
			synctest.Wait()
			paused := near.Interest(PausePrefix+"_INBOX.w", "")
			end(s)
			synctest.Wait()
			if still := near.Interest(PausePrefix+"_INBOX.w", ""); !paused || still {
				t.Errorf("%s: paused before: %v, afterwards: %v", name, paused, still)
			}
		})
	}
}

func TestPausedWatcherGetsItsShareBesideALocalOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := routedAccounts()
		s := connectSlow(t, near, 10*mbit, "local", "remote")
		deliverValues(near, "local", 1, 100_000)
		deliverValues(far, "remote", 3, 100_000)
		for range 600 {
			s.fill(near, "local", math.MaxInt)
			if roomOf(far, "_INBOX.remote", 0) > 0 {
				deliverValues(far, "remote", 1, 100_000)
			}
			time.Sleep(100 * time.Millisecond)
		}
		local, remote := len(s.received("local")), len(s.received("remote"))
		if remote < local/4 || s.wasClosed() {
			t.Errorf("%d local and %d remote values in a minute; closed: %v", local, remote, s.wasClosed())
		}
	})
}

// Whatever is mixed on a connection, each subscription receives all of its messages in order.
func TestSeededPacingKeepsEachSubscriptionInOrder(t *testing.T) {
	for seed := range uint64(30) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			a, sids := New().Account(GlobalAccount), []string{"a", "b", "c", "d"}
			s := connectSlow(t, a, mbit<<rng.IntN(10), sids...)
			sent := make(map[string]int)
			var out Batch
			for range 300 {
				sid := sids[rng.IntN(len(sids))]
				data := payload(strconv.Itoa(sent[sid]), rng.IntN(1<<rng.IntN(18)))
				switch rng.IntN(8) {
				case 0:
					out.Flush()
					time.Sleep(time.Duration(rng.IntN(1<<rng.IntN(12))) * time.Millisecond)
					continue
				case 1: // A status.
					a.Publish(&out, "_INBOX."+sid, "", nil, data)
				default:
					class := ClassPaced + Class(rng.IntN(int(ClassChunk)))
					a.DeliverAs(&out, class, "_INBOX."+sid, "", "$KV.b.k", "$JS.ACK.KV_b.w.1", nil, data)
				}
				sent[sid]++
			}
			out.Flush()
			time.Sleep(2 * time.Minute)
			for _, sid := range sids {
				got := s.received(sid)
				for i, m := range got {
					if m.text != strconv.Itoa(i) {
						t.Fatalf("seed %d: message %d of %s is %q", seed, i, sid, m.text)
					}
				}
				if len(got) != sent[sid] || s.pending() != 0 || a.broker.waiting.Load() != 0 {
					t.Fatalf("seed %d: %s received %d of %d; %d bytes wait", seed, sid, len(got), sent[sid], s.pending())
				}
			}
		})
	}
}
