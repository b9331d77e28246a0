//go:build unix

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// lockTTL is short enough to wait for, and long enough for renewals on a loaded machine.
const lockTTL = "--ttl=4s"

// holdStubbornly takes the lock with a command whose child ignores SIGTERM. The function that it returns reports
// whether the command and the child have both exited, which closes the FIFO that they hold open.
func (s *stage) holdStubbornly() (holder *exec.Cmd, gone func() bool) {
	path := filepath.Join(s.dir, "fifo")
	s.check(syscall.Mkfifo(path, 0o600))
	fifo, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	s.check(err)
	s.Cleanup(func() { syscall.Close(fifo) })
	holder = s.start("holder", "lock", "B", "k", lockTTL, "--", "sh", "-c",
		`exec 3>fifo; (trap "" TERM; echo "holding $CLEAT_FENCING_TOKEN."; exec sleep 100) & wait`)
	s.await("holder", "holding")
	return holder, func() bool {
		n, err := syscall.Read(fifo, make([]byte, 1))
		return n == 0 && err == nil
	}
}

// awaitRenewals waits for n more renewals: requests for a leased lock, and writes of the guard otherwise.
func (s *stage) awaitRenewals(n int) {
	renewals := make(chan *nats.Msg, 100)
	for _, subject := range []string{"$JS.API.CLEAT.LOCK.RENEW.B", "$KV.B.k._cleat.lease"} {
		sub, err := s.js.Conn().ChanSubscribe(subject, renewals)
		s.check(err)
		defer sub.Unsubscribe()
	}
	for range n {
		select {
		case <-renewals:
		case <-time.After(time.Minute):
			s.Fatalf("no renewal: %s", s.file("holder"))
		}
	}
}

// leaseOf returns the lease that a key is attached to.
func (s *stage) leaseOf(key string) string {
	b, err := natskv.Open(s.Context(), s.js, "B")
	s.check(err)
	e, err := b.Last(s.Context(), key)
	s.check(err)
	return e.Header.Get(api.HeaderLease)
}

func (s *stage) revoke(key string) error {
	_, err := s.js.Conn().Request("$JS.API.CLEAT.LEASE.REVOKE.B."+s.leaseOf(key), nil, time.Minute)
	return err
}

func TestLockListShowsContendersWithoutValues(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	for _, id := range []string{"a", "b", "c"} {
		_, err := s.js.Conn().Request("$JS.API.CLEAT.LOCK.ACQUIRE.B.k", fmt.Appendf(nil, `{"id":%q,"ttl":%d}`, id, time.Hour), time.Minute)
		s.check(err)
	}
	s.exits(s.start("list", "lock", "B", "--list"), 0)
	if list := s.file("list"); strings.Count(list, "(no value)") != 3 {
		t.Error(list)
	}
}

func TestLockWaitersTakeTurns(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder := s.start("holder", "elect", "B", "k", "first")
	s.await("holder", "first")
	var waiters []*exec.Cmd
	for i := range 4 {
		name := fmt.Sprint("waiter", i)
		waiters = append(waiters, s.start(name, "lock", "B", "k", "--", "sh", "-ec",
			`mkdir inside; echo $CLEAT_FENCING_TOKEN >>tokens; sleep 0.05; rmdir inside`))
		s.await(name, "waiting for B > k")
	}
	s.check(holder.Process.Signal(syscall.SIGTERM))
	for _, cmd := range append(waiters, holder) {
		s.exits(cmd, 0)
	}
	tokens, last := strings.Fields(s.file("tokens")), 0
	for _, text := range tokens {
		token, _ := strconv.Atoi(text)
		if token <= last || len(tokens) != len(waiters) {
			t.Fatalf("tokens: %v", tokens)
		}
		last = token
	}
}

// Whatever happens to the holder, its command's children are gone before a successor starts.
func TestLockStopsCommand(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		fault func(*stage, *os.Process) error
		code  int
	}{
		"killed":     {func(_ *stage, p *os.Process) error { return p.Kill() }, -1},
		"paused":     {func(_ *stage, p *os.Process) error { return p.Signal(syscall.SIGSTOP) }, 0},
		"terminated": {func(_ *stage, p *os.Process) error { return p.Signal(syscall.SIGTERM) }, 143},
		"broken":     {func(s *stage, _ *os.Process) error { return s.kv.Delete(s.Context(), "k") }, 4},
		"revoked":    {func(s *stage, _ *os.Process) error { return s.revoke("k") }, 4},
		"paused and deleted": {func(s *stage, p *os.Process) error {
			s.check(p.Signal(syscall.SIGSTOP))
			return s.kv.Delete(s.Context(), "k")
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, jetstream.KeyValueConfig{})
			holder, gone := s.holdStubbornly()
			s.start("successor", "elect", "B", "k", "elected")
			s.await("successor", "waiting")
			s.check(test.fault(s, holder.Process))
			s.await("successor", "elected")
			if !gone() {
				t.Error("the command's child is still running")
			}
			if strings.HasPrefix(name, "paused") { // It notices either the expiry or the successor first.
				s.check(holder.Process.Signal(syscall.SIGCONT))
				s.await("holder", "lost B > k")
				return
			}
			s.exits(holder, test.code)
		})
	}
}

func TestLockIsLostInOutage(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder, gone := s.holdStubbornly()
	s.check(s.server.Close())
	s.until(gone, func() string { return "the command is still running" })
	s.startServer()
	s.exits(holder, 5)
}

func TestLockReportsARejectedRenewal(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{TTL: time.Hour}) // Here a renewal is a write.
	holder, _ := s.holdStubbornly()
	s.exits(s.start("edit", "kv", "edit", "B", "--max-value-size", "1"), 0)
	s.await("holder", "the server rejected its renewal")
	s.exits(holder, 5)
}

// Renewals keep the lock beyond its TTL, and the token remains valid for fenced writes.
func TestLockRenews(t *testing.T) {
	t.Parallel()
	for name, bucket := range map[string]jetstream.KeyValueConfig{
		"plain":   {},
		"markers": {TTL: 4 * time.Second, LimitMarkerTTL: time.Second},
		"ttl":     {TTL: 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, bucket)
			_, gone := s.holdStubbornly()
			s.start("waiter", "elect", "B", "k", "elected")
			s.awaitRenewals(9) // Up to three are the waiter's.
			e, err := s.kv.Get(t.Context(), "k")
			s.check(err)
			if gone() || strings.Contains(s.file("waiter"), "elected") {
				t.Fatalf("the lock was lost:\n%s%s", s.file("holder"), s.file("waiter"))
			}
			if name != "ttl" && !strings.Contains(s.file("holder"), fmt.Sprintf("holding %d.", e.Revision())) {
				t.Errorf("the key is at revision %d: %s", e.Revision(), s.file("holder"))
			}
		})
	}
}

// Compaction removes the guard of a fallback lock without an event. Without it, a contender would not wait for the holder
// to stop after the lock's key is deleted.
func TestLockRewritesItsGuardAfterCompaction(t *testing.T) {
	s := newStageWith(t, `no_auth_user: a
		authorization { users: [{user: a, permissions: {publish: {deny: "$JS.API.CLEAT.LOCK.>"}}}] }`, jetstream.KeyValueConfig{})
	s.holdStubbornly()
	b, err := natskv.Open(t.Context(), s.js, "B")
	s.check(err)
	guarded := func() bool {
		e, err := b.Last(t.Context(), "k._cleat.lease")
		return err == nil && e.Revision != 0
	}
	s.until(guarded, func() string { return "the lock has no guard" })
	s.check(s.kv.PurgeDeletes(t.Context(), jetstream.DeleteMarkersOlderThan(-1)))
	s.until(guarded, func() string { return "the guard was not written again" })
}

func TestLockList(t *testing.T) {
	t.Parallel()
	for name, bucket := range map[string]jetstream.KeyValueConfig{"leased": {}, "unleased": {TTL: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, bucket)
			s.put("data", "no lock")
			s.start("a", "elect", "B", "k", "host a", "--ttl", "1m")
			s.await("a", "host a")
			s.start("b", "elect", "B", "k", "host b")
			var locks []lockRecord
			s.until(func() bool {
				s.exits(s.start("list", "lock", "B", "--list", "-o", "json"), 0)
				s.check(json.Unmarshal([]byte(s.file("list")), &locks))
				return len(locks) == 1 && len(locks[0].Waiters) == 1
			}, func() string { return s.file("list") })
			held, err := s.kv.Get(t.Context(), "k")
			s.check(err)
			if l := locks[0]; l.Key != "k" || l.State != "held" || l.Holder != "host a" || l.Token != held.Revision() || l.Waiters[0] != "host b" || (l.Lease != nil) != (name == "leased") {
				t.Error(s.file("list"))
			}
		})
	}
}

func TestElectObserve(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.start("observer", "elect", "B", "k", "--observe")
	s.await("observer", "no leader")
	a := s.start("a", "elect", "B", "k", "a")
	s.await("observer", "\na\n")
	b := s.start("b", "elect", "B", "k", "b", lockTTL)
	s.await("b", `held by "a"`)
	s.check(a.Process.Signal(os.Interrupt))
	s.exits(a, 0)
	s.await("observer", "\nb\n")
	s.check(b.Process.Kill())
	s.await("observer", "\nb\ncleat: B > k has no leader")

	// The revisions of a recreated bucket start over.
	s.check(s.js.DeleteKeyValue(t.Context(), "B"))
	_, err := s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
	s.check(err)
	s.start("c", "elect", "B", "k", "c")
	s.await("observer", "\nc\n")
}

// A holder neither loses nor keeps its lock because the account has filled up.
func TestLockInFullAccount(t *testing.T) {
	s := newStageWith(t, "accounts { A { jetstream { max_file: 64KB }, users: [{user: a}] } }\nno_auth_user: a", jetstream.KeyValueConfig{History: 5})
	holder := s.start("holder", "elect", "B", "k", "first", lockTTL)
	s.await("holder", "first")
	for size, n := 8192, 0; size > 0; n++ {
		if _, err := s.kv.Put(t.Context(), fmt.Sprint("fill", n), make([]byte, size)); err != nil {
			size /= 2
		}
	}
	s.awaitRenewals(6)
	s.check(holder.Process.Signal(syscall.SIGTERM))
	s.exits(holder, 0)
	if s.file("holder") != "first\n" {
		t.Error(s.file("holder"))
	}
}

func TestLockExplainsItsWaitAfterMemoryIsLost(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{Storage: jetstream.MemoryStorage})
	s.exits(s.start("new", "lock", "B", "k", "--ttl", "1h", "--", "true"), 0)
	s.check(s.server.Close())
	s.startServer()
	s.start("lost", "lock", "B", "k", "--ttl", "1h", "--", "true")
	s.await("lost", "waiting for")
	if got := s.file("lost"); !strings.Contains(got, "from before the bucket lost data") {
		t.Errorf("got %q", got)
	}
}

// says runs a command to its end, and checks its exit code and output.
func (s *stage) says(code int, text, command string) {
	s.Helper()
	s.exits(s.start("said", strings.Fields(command)...), code)
	if !strings.Contains(s.file("said"), text) {
		s.Fatalf("cleat %s did not print %q:\n%s", command, text, s.file("said"))
	}
}

func TestLockReleaseOfADeadHolder(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder := s.start("holder", "elect", "B", "k", "first", "--ttl=1h")
	s.await("holder", "first")
	s.check(holder.Process.Kill())
	s.exits(holder, -1)
	s.check(s.kv.Delete(t.Context(), "k"))
	s.says(2, "confirmation", "lock B k --release 1")
	s.says(4, "cleat lock B --list", "lock B k --release 2 --force")
	s.says(0, "B,k,first,1,,", "lock B --list -o csv")
	s.says(0, "deposed", "lock B --list")
	s.says(0, "Released B > k", "lock B k --release 1 --force")
	s.says(0, "ran", "lock B k --no-wait -- echo ran")
}

func TestLockListMarksPlainLeasedKeys(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	lease, err := natskv.APIOf(s.js).GrantLease(t.Context(), "B", time.Hour)
	s.check(err)
	s.says(0, "", "kv put B member v --lease "+lease.ID)
	s.says(0, "leased key", "lock B --list")
}

func TestLockNamesTheMissingGrant(t *testing.T) {
	s := newStageWith(t, `no_auth_user: admin
		authorization { users: [{user: admin}, {user: reader, password: p, kv: [{bucket: B, allow: [read]}]},
			{user: narrow, password: p, kv: [{bucket: B, keys: [other], allow: [read, write]}]},
			{user: stranger, password: p, kv: [{bucket: C, allow: [read, write]}]}] }`, jetstream.KeyValueConfig{})
	for _, user := range []string{"reader", "narrow", "stranger"} {
		for _, action := range []string{"-- true", "--release 1 --force"} {
			s.says(6, "needs the grant write:B:k", "lock B k --password p --user "+user+" "+action)
			if strings.Contains(s.file("said"), "_cleat") {
				t.Error(s.file("said"))
			}
		}
	}
}

func TestLockTellsAWaiterThatTheKeyHoldsData(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.start("holder", "elect", "B", "k", "first")
	s.await("holder", "first")
	waiter := s.start("waiter", "lock", "B", "k", "--", "true")
	s.await("waiter", "held by")
	s.put("k", "paid")
	s.await("waiter", api.LockHintOccupied)
	s.check(s.kv.Delete(t.Context(), "k"))
	s.exits(waiter, 0)
}
