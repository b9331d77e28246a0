package forward

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

type waiterFunc func(any, error)

func (f waiterFunc) Done(result any, err error) { f(result, err) }

// world is one group with members on servers 1 to 3, led by 1; servers 4 and 5 have no replica. The test delivers frames
// explicitly.
type world struct {
	t        *testing.T
	nodes    [6]*node
	frames   []frame
	term     uint64
	log      string // the commands that leaders accepted, one letter each
	outcomes map[rune]error
}

type frame struct {
	from, to uint64
	kind     peer.Kind
	payload  []byte
}

// node is the Network and the Group of one server.
type node struct {
	*Route
	w       *world
	self    uint64
	status  Status
	fails   error  // the outcome of its proposals
	cutFrom uint64 // a server that it cannot reach
	paused  bool   // frames for it stay in the network
	queued  []frame
}

func (n *node) Self() uint64             { return n.self }
func (n *node) Reachable(s uint64) bool  { return s != n.cutFrom }
func (n *node) Responsive(s uint64) bool { return n.Reachable(s) }
func (n *node) Silent(uint64) bool       { return false }
func (n *node) Flush(uint64)             { n.w.frames, n.queued = append(n.w.frames, n.queued...), nil }
func (n *node) Status() Status           { return n.status }
func (n *node) Servers() []uint64        { return []uint64{1, 2, 3} }

func (n *node) Admit(stream.Proposal) (func(any, error), *api.Error) { return nil, nil }

func (n *node) Reply(to uint64, kind peer.Kind, head, body []byte) {
	n.queued = append(n.queued, frame{n.self, to, kind, slices.Concat(head, body)})
}

func (n *node) Ask(to uint64, _ peer.Flow, kind peer.Kind, head, body []byte) error {
	if !n.Reachable(to) {
		return peer.ErrUnreachable
	}
	n.Reply(to, kind, head, body)
	n.Flush(to)
	return nil
}

func (n *node) Propose(term uint64, p stream.Proposal, w replica.Waiter) error {
	if !n.status.Leads || term != anyTerm && term != n.status.Term || errors.Is(n.fails, errNoLeader) {
		return replica.ErrNotLeader
	}
	n.w.log += string(p.AppendTo(nil))
	w.Done(&stream.Result{Seq: uint64(len(n.w.log))}, n.fails)
	return nil
}

func (n *node) start() { n.Route = NewRouter(n, func(uint64) *Route { return n.Route }).NewRoute(7, n) }

func inWorld(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) { test(newWorld(t)) })
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, term: replica.GenesisTerm, outcomes: make(map[rune]error)}
	for i := range w.nodes {
		w.nodes[i] = &node{w: w, self: uint64(i)}
		w.nodes[i].start()
	}
	w.elect(1)
	return w
}

func (w *world) elect(leader uint64) {
	w.term++
	for _, n := range w.nodes[1:4] {
		n.status = Status{Replica: true, Member: true, Leads: n.self == leader, Leader: leader, Term: w.term}
		n.LeaderChanged()
	}
}

// propose offers one command for each letter, from a buffer that it overwrites afterwards.
func (w *world) propose(server int, letters string) {
	for _, c := range letters {
		b := []byte{byte(c)}
		w.nodes[server].Route.Propose(stream.Proposal{Encoded: b}, w.waiter(c))
		b[0] = '?'
	}
}

func (w *world) waiter(c rune) replica.Waiter {
	return waiterFunc(func(result any, err error) {
		if _, twice := w.outcomes[c]; twice || err == nil && rune(w.log[result.(*stream.Result).Seq-1]) != c {
			w.t.Errorf("%c gets an outcome that is not its own: %v, %v", c, result, err)
		}
		w.outcomes[c] = err
	})
}

// step delivers one frame, if there is any.
func (w *world) step() bool {
	i := slices.IndexFunc(w.frames, func(f frame) bool { return !w.nodes[f.to].paused })
	if i >= 0 {
		w.deliver(i)
	}
	return i >= 0
}

func (w *world) deliver(i int) {
	f := w.frames[i]
	w.frames = slices.Delete(w.frames, i, i+1)
	r := w.nodes[f.to].router
	if ok, err := r.Receive(f.from, f.kind, f.payload); !ok || err != nil {
		w.t.Fatalf("frame %v: %t, %v", f, ok, err)
	}
	r.Flush()
}

func (w *world) run(d time.Duration) {
	for range d / tickEvery {
		for n := 0; w.step(); n++ {
			if n > 1000 {
				w.t.Fatal("frames go round without a pause")
			}
		}
		time.Sleep(tickEvery)
		for _, n := range w.nodes {
			n.router.tick(time.Now())
		}
	}
}

// expect checks the log, and the outcome of some commands.
func (w *world) expect(log, letters string, want error) {
	w.t.Helper()
	if w.log != log {
		w.t.Errorf("the log is %q, want %q", w.log, log)
	}
	for _, c := range letters {
		if got, ok := w.outcomes[c]; !ok || !errors.Is(got, want) {
			w.t.Errorf("%c: ended: %t, with %v, want %v", c, ok, got, want)
		}
	}
}

// The sender is the next leader, another member, or a server without a replica.
func TestOrderAcrossAChangeOfLeader(t *testing.T) {
	for sender := 2; sender <= 4; sender++ {
		inWorld(t, func(w *world) {
			w.propose(sender, "abc")
			w.step()
			w.elect(2)
			w.propose(sender, "de")
			w.run(time.Second)
			w.expect("abcde", "abcde", nil)
		})
	}
}

func TestOrderWhenTheLeaderComesBack(t *testing.T) {
	inWorld(t, func(w *world) {
		w.propose(2, "ab")
		w.elect(0)
		w.step()
		w.elect(1)
		w.run(time.Second)
		w.expect("ab", "ab", nil)
	})
}

func TestOvertakenCommandsAreRefused(t *testing.T) {
	for sender := 2; sender <= 3; sender++ {
		inWorld(t, func(w *world) {
			w.nodes[1].paused = true
			w.propose(sender, "ab")
			w.elect(2)
			w.propose(sender, "c")
			w.run(2 * drainTimeout)
			w.expect("c", "c", nil)
			w.nodes[1].paused = false
			w.run(time.Second)
			w.expect("c", "ab", replica.ErrUnavailable)
		})
	}
}

func TestUnansweredCommandsAreUnknownAndNotRepeated(t *testing.T) {
	for _, end := range []func(*world){
		func(w *world) { w.nodes[2].router.Lost(1) },
		func(w *world) { w.nodes[2].router.Close() },
		func(w *world) { w.run(ReplyTimeout + time.Second) },
	} {
		inWorld(t, func(w *world) {
			w.nodes[2].paused = true
			w.propose(2, "a")
			end(w)
			w.nodes[2].paused = false
			w.run(time.Second)
			w.expect("a", "a", replica.ErrUnknown)
		})
	}
}

// Without a leader, a command times out whether it is queued or redirected between servers.
func TestCommandsWithoutLeaderAreRefused(t *testing.T) {
	inWorld(t, func(w *world) {
		w.elect(0)
		w.nodes[1].status.Leader, w.nodes[2].status.Leader = 2, 1
		w.propose(3, "a")
		w.propose(4, "b")
		w.run(LeaderTimeout - tickEvery)
		if len(w.outcomes) > 0 {
			t.Errorf("refused early: %v", w.outcomes)
		}
		w.run(3 * tickEvery)
		w.expect("", "ab", replica.ErrUnavailable)
		if !w.nodes[4].sent.idle() || len(w.nodes[3].router.waiting) > 0 {
			t.Error("a refused command still counts")
		}
	})
}

// A reachable member may be cut off from the others.
func TestMembersAreAskedInTurn(t *testing.T) {
	inWorld(t, func(w *world) {
		for i := range uint64(6) {
			if to := w.nodes[4].Nearest(); to != 1+i%3 {
				t.Errorf("request %d goes to %d", i, to)
			}
		}
		w.elect(3)
		w.nodes[1].status.Leader = 0
		w.propose(4, "ab")
		if len(w.frames) != 2 || w.frames[0].to != 1 || w.frames[1].to != 1 {
			t.Errorf("commands do not go to one server: %v", w.frames)
		}
		w.run(time.Second)
		w.expect("ab", "ab", nil)
	})
}

// A member relays commands to a leader that the sender cannot reach, or names the leader if it has changed.
func TestCommandsPassThroughAnotherMember(t *testing.T) {
	for _, leader := range []uint64{1, 3} {
		inWorld(t, func(w *world) {
			w.elect(leader)
			w.nodes[4].cutFrom = 1
			w.nodes[4].LeaderHint(1)
			w.propose(4, "ab")
			w.run(time.Second)
			w.expect("ab", "ab", nil)
			if got := w.nodes[4].Leader(); got != leader {
				t.Errorf("the hint is %d, want %d", got, leader)
			}
		})
	}
}

// The sender is the old leader, the next one, another member, or a server without a replica.
func TestCommandInTermReachesNoLaterLeader(t *testing.T) {
	for sender := 1; sender <= 4; sender++ {
		inWorld(t, func(w *world) {
			term := w.term
			propose := func(c rune) {
				w.nodes[sender].Route.Propose(stream.Proposal{Encoded: []byte{byte(c)}}, InTerm{w.waiter(c), term})
			}
			propose('a')
			w.run(time.Second)
			w.elect(0)
			propose('b')
			w.elect(2)
			propose('c')
			w.propose(sender, "d")
			w.run(time.Second)
			w.expect("ad", "ad", nil)
			w.expect("ad", "bc", replica.ErrUnavailable)
		})
	}
}

// Commands returned by the replica go first, except those restricted to the ended term.
func TestRequeue(t *testing.T) {
	inWorld(t, func(w *world) {
		w.elect(0)
		w.propose(1, "c")
		w.nodes[1].Requeue([][]byte{{'a'}, {'b'}}, []replica.Waiter{InTerm{Waiter: w.waiter('a')}, w.waiter('b')})
		w.elect(2)
		w.run(time.Second)
		w.expect("bc", "bc", nil)
		w.expect("bc", "a", replica.ErrUnavailable)
	})
}

// An answer that was meant for a server before its restart must not acknowledge another command.
func TestNoAnswerOfAnEarlierLife(t *testing.T) {
	inWorld(t, func(w *world) {
		w.propose(2, "a")
		w.step()
		w.nodes[2].start()
		w.propose(2, "b")
		w.step()
		if len(w.outcomes) > 0 {
			t.Errorf("acknowledged before it was proposed: %v", w.outcomes)
		}
		w.run(time.Second)
		w.expect("ab", "b", nil)
	})
}

// expectFrame compares the next frame, its kind first, and delivers it.
func (w *world) expectFrame(want string) {
	w.t.Helper()
	if got := fmt.Sprintf("%d:%x", w.frames[0].kind-peer.KindFirst, w.frames[0].payload); got != strings.ReplaceAll(want, " ", "") {
		w.t.Errorf("frame %s, want %s", got, want)
	}
	w.step()
}

// Released servers send and expect these bytes.
func TestCommandFrames(t *testing.T) {
	for outcome, err := range map[string]error{
		"00 00010000": nil, "01": replica.ErrUnavailable, "02": replica.ErrUnknown, "03": replica.ErrOverloaded,
		"04 0100000000000000 0200000000000000": errNoLeader, "05": ErrNoSpace, "06": ErrGone,
	} {
		inWorld(t, func(w *world) {
			w.nodes[2].router.last, w.nodes[2].router.incarnation, w.nodes[1].fails = 4, 9, err
			w.propose(2, "a")
			w.expectFrame("55: 0500000000000000 0700000000000000 0900000000000000 0100000000000000 0000000000000000 0200000000000000 0100000000000000 61")
			w.expectFrame("2: 0500000000000000" + outcome)
			if !errors.Is(err, errNoLeader) {
				w.expect("a", "a", err)
			}
		})
	}
}

// A server without a replica learns the term from the first reply, and retries immediately.
func TestFencedFrames(t *testing.T) {
	inWorld(t, func(w *world) {
		w.nodes[4].router.last, w.nodes[4].router.incarnation = 4, 9
		w.elect(1)
		w.propose(4, "a")
		w.expectFrame("55: 0500000000000000 0700000000000000 0900000000000000 0100000000000000 0000000000000000 0200000000000000 0100000000000000 61")
		w.expectFrame("2: 0500000000000000 04 0100000000000000 0300000000000000")
		w.expectFrame("55: 0600000000000000 0700000000000000 0900000000000000 0200000000000000 0000000000000000 0300000000000000 0100000000000000 61")
		w.step()
		w.expect("a", "a", nil)
	})
}

// The sender's term is wrong: its replica missed an election, or an in-memory group was reset.
func TestSenderLearnsTheTerm(t *testing.T) {
	inWorld(t, func(w *world) {
		w.nodes[1].status.Term = 9
		w.propose(2, "a")
		w.propose(4, "b")
		w.run(time.Second)
		w.nodes[1].status.Term = firstTerm
		w.propose(4, "c")
		w.run(time.Second)
		w.expect("abc", "abc", nil)
	})
}

// A burst that hits a leader change is returned completely, while more commands arrive.
func TestBurstAcrossAChangeOfLeader(t *testing.T) {
	inWorld(t, func(w *world) {
		stored := 0
		burst := func() {
			for range 3000 {
				w.nodes[4].Route.Propose(stream.Proposal{Encoded: []byte("a")}, waiterFunc(func(_ any, err error) {
					if err == nil {
						stored++
					}
				}))
			}
		}
		w.elect(2)
		burst()
		for w.nodes[4].queue.count.Load() == 0 && w.step() {
		}
		for burst(); w.step(); {
		}
		if stored != 6000 {
			t.Errorf("%d of 6000 are stored", stored)
		}
	})
}
