//go:build linux

package chaos

import (
	"bytes"
	"context"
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

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	contendFor   = flag.Duration("contend", 5*time.Minute, "how long the contenders of TestLocks run")
	released     = flag.String("released", "", "an earlier release that runs half of the contenders of TestLocks; holders are then not paused")
	upgradeLocks = flag.Bool("upgrade-locks", false, "TestLocks starts with servers of -released, and upgrades them one by one")
)

const (
	lockTTL = 3 * time.Second

	// criticalSection appends "TOKEN EVENT PID KIND" lines to a shared file, whose order is therefore the true one. PID is that
	// of cleat lock. The other event is the exit code of a fenced write.
	criticalSection = `for i in 1 2 3; do
		echo "$CLEAT_FENCING_TOKEN work $HOLDER $KIND" >>"$JOURNAL"
		printf 'check lock %s\nput data %s\n' $CLEAT_FENCING_TOKEN $CLEAT_FENCING_TOKEN | "$CLEAT" kv txn locks >/dev/null 2>&1
		echo "$CLEAT_FENCING_TOKEN $? $HOLDER $KIND" >>"$JOURNAL"
		sleep 0.2
	done`
)

type journalLine struct {
	token uint64
	event string
	pid   int
	kind  string
}

func readJournal(t *testing.T, path string) (lines []journalLine) {
	text, err := os.ReadFile(path)
	must(t, err)
	for line := range strings.Lines(string(text)) {
		var l journalLine
		if _, err := fmt.Sscanln(line, &l.token, &l.event, &l.pid, &l.kind); err == nil && strings.HasSuffix(line, "\n") {
			lines = append(lines, l)
		}
	}
	return lines
}

// family returns a process and its descendants.
func family(pid int) []int {
	all := []int{pid}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, list := range lists {
		text, _ := os.ReadFile(list) // The process may have exited.
		for _, word := range strings.Fields(string(text)) {
			if child, err := strconv.Atoi(word); err == nil {
				all = append(all, family(child)...)
			}
		}
	}
	return all
}

func signalAll(pids []int, sig syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig) // The process may have exited.
	}
}

// contest is a cluster with several kinds of contender for one lock.
type contest struct {
	*process.Cluster
	t          *testing.T
	journal    string
	kinds      []string
	contenders sync.WaitGroup
	running    sync.Map // process ids of the contenders
}

// TestLocks has cleat lock, package cleatkv and the manual's JavaScript contend while holders are killed and paused, and
// leaders are killed. Two critical sections may overlap only if the older token is refused, and no kind of contender may
// starve.
func TestLocks(t *testing.T) {
	command, err := process.Command()
	must(t, err)
	options := process.Options{Profile: process.Anonymous}
	if *upgradeLocks {
		options.Command = []string{*released, "server"}
	}
	c := &contest{Cluster: process.Start(t, options), t: t, journal: filepath.Join(t.TempDir(), "journal"), kinds: []string{"cleatkv"}}
	must(t, os.WriteFile(c.journal, nil, 0o600))
	js, err := jetstream.New(c.Servers[0].Connect(t))
	must(t, err)
	untilDone(t, "create the bucket", func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "KV_locks", Subjects: []string{"$KV.locks.>"}, Replicas: 3,
			MaxMsgsPerSubject: 1 << 20, AllowDirect: true, AllowRollup: true, AllowAtomicPublish: true})
		return err
	})

	ctx, cancel := context.WithCancel(t.Context())
	defer c.contenders.Wait()
	defer cancel()
	for i := range effort.Pick(1, 8) {
		// The critical section is a grandchild in its own process group, which the earliest releases cannot stop.
		kind, exe, job := "command", command[0], []string{"sh", "-c", `timeout 60 sh -c "$0"; :`, criticalSection}
		if *released != "" && i%2 == 0 {
			kind, exe, job = "released", *released, []string{"sh", "-c", criticalSection}
		}
		c.contend(ctx, kind, append([]string{exe, "lock", "locks", "lock", "--ttl", lockTTL.String(), "--"}, job...)...)
	}
	contendInProcess(ctx, t, &c.contenders, c.Servers, c.journal)
	if *upgradeLocks {
		for _, s := range c.Servers {
			c.awaitTurns()
			s.Command = command
			must(t, s.Restart())
			wait.For(t, "the health of "+s.Name, s.Healthy)
		}
	}
	c.contend(ctx, "JavaScript", "node", manualContender(t)) // It has no fallback, so its turn proves the upgrade.
	c.awaitTurns()
	c.killLeader()
	wait.True(t, "a holder to kill", func() bool { return c.disturbHolder(killHolder) })
	faults := map[string]int{}
	for end := time.Now().Add(effort.Pick(0, *contendFor)); time.Now().Before(end); time.Sleep(time.Second + rand.N(4*time.Second)) {
		fault := []string{killHolder, pauseHolder, pauseHost}[rand.N(3)]
		if *released != "" {
			fault = killHolder
		}
		if rand.N(4) == 0 {
			c.killLeader()
			faults["leader killed"]++
		} else if c.disturbHolder(fault) {
			faults[fault]++
		}
	}
	c.awaitTurns()
	cancel()
	c.contenders.Wait()
	t.Logf("random faults: %v", faults)
	judgeJournal(t, readJournal(t, c.journal))
	judgeFencedWrites(t, c.Servers[0])
}

// manualContender assembles a program from the manual's JavaScript, and returns its path.
func manualContender(t *testing.T) string {
	dir := t.TempDir()
	driver, err := os.ReadFile("testdata/contender.mjs")
	must(t, err)
	for name, text := range map[string]string{
		"lock.mjs":   fromManual(t, "(?s)```js lock.mjs\n(.*?)```"),
		"fenced.mjs": fromManual(t, "(?s)```js fenced.mjs\n(.*?)```"),
		"main.mjs":   fromManual(t, "(?s)```js invoice.mjs\n(.*?)await withLock") + string(driver),
	} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	root, err := process.Root()
	must(t, err)
	must(t, os.Symlink(filepath.Join(root, "compat/js/node_modules"), filepath.Join(dir, "node_modules")))
	return filepath.Join(dir, "main.mjs")
}

// contend runs a contender again and again until ctx ends.
func (c *contest) contend(ctx context.Context, kind string, args ...string) {
	command, err := process.Command()
	must(c.t, err)
	c.kinds = append(c.kinds, kind)
	env := append(os.Environ(), "XDG_CONFIG_HOME="+c.Dir, "NATS_URL="+c.URLs(0), "CLEAT="+command[0], "JOURNAL="+c.journal, "KIND="+kind)
	c.contenders.Go(func() {
		for loop.Sleep(ctx, 100*time.Millisecond) {
			cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", `HOLDER=$$ exec "$0" "$@"`}, args...)...)
			// With a pipe, Wait also waits for the job of a killed contender, which could still write to the journal.
			var output bytes.Buffer
			if cmd.Env, cmd.Stderr, cmd.WaitDelay = env, &output, wait.Timeout; cmd.Start() != nil {
				continue
			}
			c.running.Store(cmd.Process.Pid, true)
			if cmd.Wait() != nil && cmd.ProcessState.ExitCode() == 1 { // A lost lock has other codes.
				c.t.Logf("%s: %s", kind, &output)
			}
			c.running.Delete(cmd.Process.Pid)
		}
	})
}

// awaitTurns waits until every kind of contender has made another fenced write.
func (c *contest) awaitTurns() {
	before := len(readJournal(c.t, c.journal))
	for _, kind := range c.kinds {
		wait.Within(c.t, 2*wait.Timeout, "a turn of "+kind, wait.Holds(func() bool {
			return slices.ContainsFunc(readJournal(c.t, c.journal)[before:], func(l journalLine) bool { return l.kind == kind && l.event == "0" })
		}))
	}
}

func (c *contest) killLeader() {
	leader := c.Servers[untilLeader(c.t, c.Servers, "locks")]
	leader.Kill()
	time.Sleep(rand.N(2 * time.Second))
	must(c.t, leader.Start())
}

// The faults of a holder.
const (
	killHolder  = "holder killed"
	pauseHolder = "holder paused"
	pauseHost   = "holder and command paused" // as in a suspended VM, where the watchdog cannot stop the command either
)

// disturbHolder injects a fault into the latest holder, if that is a running process. The short test spares JavaScript,
// whose TTL is long.
func (c *contest) disturbHolder(fault string) bool {
	lines := readJournal(c.t, c.journal)
	holder := lines[len(lines)-1]
	if _, alive := c.running.Load(holder.pid); !alive || testing.Short() && holder.kind == "JavaScript" {
		return false
	}
	pids := []int{holder.pid}
	switch fault {
	case killHolder:
		signalAll(pids, syscall.SIGKILL)
		return true
	case pauseHost:
		pids = family(holder.pid)
	}
	signalAll(pids, syscall.SIGSTOP)
	if time.Sleep(lockTTL/2 + rand.N(2*lockTTL)); holder.kind == "JavaScript" {
		time.Sleep(2 * lockTTL)
	}
	if len(pids) > 1 { // The command gets a head start, so that it acts on its stale token.
		signalAll(commandOf(pids), syscall.SIGCONT)
		time.Sleep(time.Second)
	}
	signalAll(pids, syscall.SIGCONT)
	return true
}

// commandOf returns the processes of the critical section, without cleat lock and its watchdog.
func commandOf(pids []int) []int {
	for _, pid := range pids {
		if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.HasPrefix(string(line), "sh\x00-c\x00for") {
			return family(pid)
		}
	}
	return nil
}

// judgeJournal fails if a write succeeded that started after a holder with a higher token had started to work.
func judgeJournal(t *testing.T, lines []journalLine) {
	var newest uint64
	var refused int
	turns := map[string]int{}
	holders, stale, overlapped := map[uint64]int{}, map[uint64]bool{}, map[uint64]bool{}
	for _, l := range lines {
		if pid, ok := holders[l.token]; ok && pid != l.pid {
			t.Errorf("processes %d and %d both got token %d", pid, l.pid, l.token)
		} else if !ok {
			turns[l.kind]++
		}
		holders[l.token], newest = l.pid, max(newest, l.token)
		if l.token < newest {
			overlapped[l.token] = true
		}
		switch {
		case l.event == "work":
			stale[l.token] = l.token < newest
		case stale[l.token] && l.event == "0":
			t.Errorf("a write with token %d was accepted during a later critical section", l.token)
		case stale[l.token]:
			refused++
		}
	}
	t.Logf("critical sections: %v; %d overlapped a later one, and %d writes with their tokens were refused", turns, len(overlapped), refused)
	if *released != "" && len(overlapped) > 0 {
		t.Error("critical sections overlapped")
	}
	if !testing.Short() && len(holders) < int(*contendFor/(10*lockTTL)) {
		t.Error("the lock hardly changed hands")
	}
}

// judgeFencedWrites checks that the stored tokens never decrease.
func judgeFencedWrites(t *testing.T, s *process.Server) {
	js, err := jetstream.New(s.Connect(t))
	must(t, err)
	var history []jetstream.KeyValueEntry
	untilDone(t, "read the fenced writes", func(ctx context.Context) error {
		kv, err := js.KeyValue(ctx, "locks")
		if err == nil {
			history, err = kv.History(ctx, "data")
		}
		return err
	})
	var last uint64
	for _, e := range history {
		token, err := strconv.ParseUint(string(e.Value()), 10, 64)
		if must(t, err); token < last {
			t.Errorf("revision %d has token %d, after token %d", e.Revision(), token, last)
		}
		last = token
	}
	t.Logf("%d fenced writes were stored", len(history))
}
