//go:build linux

package chaos

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/lockledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	contendFor   = flag.Duration("contend", 5*time.Minute, "how long the contenders of TestLocks run")
	released     = flag.String("released", "", "an earlier release whose cleat lock also contends in TestLocks")
	upgradeLocks = flag.Bool("upgrade-locks", false, "TestLocks starts with servers of -released, and upgrades them one by one")

	// On an overloaded host, these slow the process until its contenders miss their turns for the shared lock.
	otherLocks = flag.Int("other-locks", 25, "how many more locks share the connection of cleatkv in TestLocks")
)

const (
	lockTTL  = 4 * time.Second
	lockUser = "worker"
)

// contest is a cluster from cleat init with the bucket "locks", and a ledger whose contenders have only a grant for it.
type contest struct {
	*process.Cluster
	*lockledger.Ledger
	t *testing.T
}

func startContest(t *testing.T, options process.Options) *contest {
	requirePackages(t)
	var once sync.Once
	options.Prepare = func(s *process.Server) {
		once.Do(func() { addLockUser(t, filepath.Join(filepath.Dir(s.Dir), "prod")) })
	}
	c := &contest{Cluster: process.Start(t, options), t: t}
	js, err := jetstream.New(c.Servers[0].Connect(t))
	must(t, err)
	untilDone(t, "create the bucket", func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "KV_locks", Subjects: []string{"$KV.locks.>"}, Replicas: 3,
			MaxMsgsPerSubject: 1 << 20, AllowDirect: true, AllowRollup: true, AllowAtomicPublish: true})
		return err
	})
	c.Ledger = lockledger.New(t, c.Env(lockUser), "locks")
	return c
}

func addLockUser(t *testing.T, generated string) {
	command, err := process.Command()
	must(t, err)
	must(t, os.WriteFile(filepath.Join(generated, "passwords", lockUser), []byte(process.Password), 0o600))
	_, err = process.Output(exec.Command(command[0], "init", generated, "--add-user", lockUser, "--grant", "read+write:locks"))
	must(t, err)
}

// leader returns the index of the bucket's leader.
func (c *contest) leader() (index int) {
	js, err := jetstream.New(c.Servers[0].Connect(c.t, cleatkv.Failover()))
	must(c.t, err)
	defer js.Conn().Close()
	wait.True(c.t, "a leader", func() bool {
		stream, err := js.Stream(c.t.Context(), "KV_locks")
		if err != nil {
			return false
		}
		index = slices.IndexFunc(c.Servers, func(s *process.Server) bool { return s.Name == stream.CachedInfo().Cluster.Leader })
		return index >= 0
	})
	return index
}

// contender returns a contender that connects to the given servers.
func contender(form lockledger.Form, key string, hold time.Duration, servers ...*process.Server) lockledger.Contender {
	var urls []string
	for _, s := range servers {
		if form == lockledger.HTTP {
			urls = append(urls, "https://"+s.API)
		} else {
			urls = append(urls, s.URL())
		}
	}
	return lockledger.Contender{Form: form, Key: key, TTL: lockTTL, Hold: hold, Servers: strings.Join(urls, ",")}
}

// TestLocks has every form contend for one lock, while holders and servers are killed and paused. None may starve.
func TestLocks(t *testing.T) {
	var options process.Options
	if *upgradeLocks {
		options.Command = []string{*released, "server"}
	}
	c := startContest(t, options)
	var writers []lockledger.Contender
	for _, form := range slices.Repeat(lockledger.Forms, effort.Pick(1, 2)) {
		each := contender(form, "lock", 0, c.Servers...)
		c.Add(each)
		if form != lockledger.Elect {
			writers = append(writers, each)
		}
		if form == lockledger.Command && *released != "" {
			each.Release = *released
			c.Add(each)
		}
	}
	for i := range 2 * effort.Pick(3, *otherLocks) {
		c.Add(contender(lockledger.Library, fmt.Sprint("other", i/2), rand.N(2*lockTTL), c.Servers...))
	}
	if *upgradeLocks {
		c.upgrade()
	}
	c.AwaitTurns()
	c.killLeader()
	c.disturb(lockledger.Kill)
	faults := map[string]int{}
	for end := time.Now().Add(effort.Pick(0, *contendFor)); time.Now().Before(end); time.Sleep(time.Second + rand.N(4*time.Second)) {
		faults[c.randomFault()]++
	}
	t.Logf("random faults: %v", faults)
	c.AwaitTurns()
	wait.True(t, "a fenced write of each form", func() bool {
		writes := c.Result().Writes
		return !slices.ContainsFunc(writers, func(w lockledger.Contender) bool { return writes[w.String()] == 0 })
	})
	c.Finish()
	judgeFencedWrites(t, c.Servers[0])
}

// In TestLocksOnAHungServer, each form holds a lock through a server that hangs, while a successor waits on the others.
// After the server has continued, the locks are taken away again by deleting their keys.
func TestLocksOnAHungServer(t *testing.T) {
	c := startContest(t, process.Options{Edit: func(_ *process.Server, text string) string {
		return strings.Replace(text, "\ncluster {", "\ncluster {\n  no_advertise: true", 1)
	}})
	leader := c.leader()
	healthy, hung := c.Servers[leader], c.Servers[(leader+1)%len(c.Servers)] // A failover would extend the leases.
	isHolder := func(c lockledger.Contender) bool { return c.Hold == lockledger.UntilLost }
	isSuccessor := func(c lockledger.Contender) bool { return !isHolder(c) }

	planted := lockledger.New(t, c.Env(lockUser), "locks")
	planted.Add(contender(lockledger.Careless, "planted", lockledger.UntilLost, hung))
	planted.Add(contender(lockledger.Library, "planted", 0, healthy))
	for _, form := range lockledger.Forms {
		c.Add(contender(form, string(form), lockledger.UntilLost, hung))
		c.Add(contender(lockledger.Library, string(form), 0, healthy))
	}
	planted.AwaitTurnsOf(isHolder)
	c.AwaitTurnsOf(isHolder)

	must(t, hung.Signal(syscall.SIGSTOP))
	c.AwaitTurnsOf(isSuccessor)
	wait.True(t, "the ledger to report the planted overlap", func() bool {
		return strings.HasPrefix(strings.Join(planted.Result().Violations, ""), "OVERLAP: careless")
	})
	must(t, hung.Signal(syscall.SIGCONT))
	c.AwaitTurnsOf(isHolder)

	nc := healthy.Connect(t)
	for _, form := range lockledger.Forms {
		must(t, nc.PublishMsg(&nats.Msg{Subject: "$KV.locks." + string(form), Header: nats.Header{"KV-Operation": {"DEL"}}}))
	}
	c.AwaitTurnsOf(isSuccessor)
	if lost := c.Finish().Lost; lost < len(lockledger.Forms) {
		t.Errorf("only %d holders reported the loss of their lock", lost)
	}
}

// upgrade replaces the servers one by one. Each of them also hangs once while the cluster has its old format.
func (c *contest) upgrade() {
	for _, s := range c.Servers {
		c.hang(s)
		c.AwaitTurns()
		s.Command = nil
		must(c.t, s.Restart())
		wait.For(c.t, "the health of "+s.Name, s.Healthy)
	}
	wait.True(c.t, "the current format", func() bool {
		var status struct{ Format int }
		out, err := process.Output(c.Cleat(process.Admin, "cluster", "upgrade", "status", "-o", "json"))
		return err == nil && json.Unmarshal([]byte(out), &status) == nil && status.Format == meta.Format
	})
}

// randomFault injects and heals a fault, and returns its name.
func (c *contest) randomFault() string {
	ofHolder := []lockledger.Fault{lockledger.Kill, lockledger.Pause, lockledger.PauseHost}
	switch n := rand.N(len(ofHolder) + 2); {
	case n == len(ofHolder):
		c.killLeader()
		return "leader killed"
	case n > len(ofHolder):
		c.hang(c.Servers[rand.N(len(c.Servers))])
		return "server hung"
	default:
		c.disturb(ofHolder[n])
		return string(ofHolder[n])
	}
}

// disturb injects a fault into the next holder that is a process of its own.
func (c *contest) disturb(fault lockledger.Fault) {
	wait.For(c.t, "a holder to disturb", func() error { return c.Disturb("lock", fault) })
}

func (c *contest) hang(s *process.Server) {
	must(c.t, s.Signal(syscall.SIGSTOP))
	time.Sleep(lockTTL/2 + rand.N(2*lockTTL))
	must(c.t, s.Signal(syscall.SIGCONT))
}

func (c *contest) killLeader() {
	leader := c.Servers[c.leader()]
	leader.Kill()
	time.Sleep(rand.N(2 * time.Second))
	must(c.t, leader.Start())
}

// judgeFencedWrites checks that the stored tokens never decrease.
func judgeFencedWrites(t *testing.T, s *process.Server) {
	js, err := jetstream.New(s.Connect(t))
	must(t, err)
	var history []jetstream.KeyValueEntry
	untilDone(t, "read the fenced writes", func(ctx context.Context) error {
		kv, err := js.KeyValue(ctx, "locks")
		if err == nil {
			history, err = kv.History(ctx, "lock.data")
		}
		return err
	})
	var last uint64
	for _, e := range history {
		token, err := strconv.ParseUint(string(e.Value()), 10, 64)
		must(t, err)
		if token < last {
			t.Errorf("revision %d has token %d, after token %d", e.Revision(), token, last)
		}
		last = token
	}
	t.Logf("%d fenced writes were stored", len(history))
	if !testing.Short() && len(history) < int(*contendFor/(10*lockTTL)) {
		t.Error("the lock hardly changed hands")
	}
}
