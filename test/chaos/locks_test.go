//go:build linux

package chaos

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

var (
	contendFor = flag.Duration("contend", 5*time.Minute, "how long the contenders of TestLocks run")
	released   = flag.String("released", "", "an earlier release that runs half of the contenders of TestLocks; holders are then not paused")
)

const (
	lockContenders = 8
	lockTTL        = 3 * time.Second

	// criticalSection appends "TOKEN EVENT PID" lines to a shared file, whose order is therefore the true one. PID is that
	// of cleat lock. The other event is the exit code of a fenced write.
	criticalSection = `for i in 1 2 3; do
		echo "$CLEAT_FENCING_TOKEN work $HOLDER" >>"$JOURNAL"
		printf 'check lock %s\nput data %s\n' $CLEAT_FENCING_TOKEN $CLEAT_FENCING_TOKEN | "$CLEAT" kv txn locks >/dev/null 2>&1
		echo "$CLEAT_FENCING_TOKEN $? $HOLDER" >>"$JOURNAL"
		sleep 0.2
	done`
)

type journalLine struct {
	token uint64
	event string
	pid   int
}

func readJournal(t *testing.T, path string) (lines []journalLine) {
	text, err := os.ReadFile(path)
	must(t, err)
	for line := range strings.Lines(string(text)) {
		var l journalLine
		if _, err := fmt.Sscanln(line, &l.token, &l.event, &l.pid); err == nil && strings.HasSuffix(line, "\n") {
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

// TestLocks has eight processes of cleat lock contend with package cleatkv while holders are killed and paused,
// and leaders are killed. Two critical sections may overlap only if the older token is refused, and never if no
// holder is paused.
func TestLocks(t *testing.T) {
	effort.Long(t)
	command, err := process.Command()
	must(t, err)
	f := &fleet{t: t, servers: process.NewCluster(t, 3, "")}
	js, err := jetstream.New(f.servers[0].Connect(t))
	must(t, err)
	untilDone(t, "create the bucket", func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "KV_locks", Subjects: []string{"$KV.locks.>"}, Replicas: 3,
			MaxMsgsPerSubject: 1 << 20, AllowDirect: true, AllowRollup: true, AllowAtomicPublish: true})
		return err
	})
	journal := filepath.Join(t.TempDir(), "journal")
	must(t, os.WriteFile(journal, nil, 0o600))

	ctx, cancel := context.WithTimeout(t.Context(), *contendFor)
	var contenders sync.WaitGroup
	var running sync.Map // process ids of cleat lock
	defer contenders.Wait()
	defer cancel()
	for i := range lockContenders {
		// The critical section is a grandchild in its own process group, which earlier releases cannot stop.
		exe, job := command[0], []string{"sh", "-c", `timeout 60 sh -c "$0"; :`, criticalSection}
		if *released != "" && i%2 == 0 {
			exe, job = *released, []string{"sh", "-c", criticalSection}
		}
		args := append([]string{"-c", `HOLDER=$$ exec "$0" "$@"`, exe, "lock", "locks", "lock", "--ttl", lockTTL.String(), "--"}, job...)
		contenders.Go(func() {
			for ctx.Err() == nil {
				cmd := exec.CommandContext(ctx, "sh", args...)
				cmd.Env = append(os.Environ(), "NATS_URL="+urlsOf(f.servers), "CLEAT="+command[0], "JOURNAL="+journal)
				if cmd.Start() == nil {
					running.Store(cmd.Process.Pid, true)
					_ = cmd.Wait() // A contender that is killed or loses the lock fails.
					running.Delete(cmd.Process.Pid)
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}

	contendInProcess(ctx, t, &contenders, f.servers, journal)

	faults := map[string]int{}
	for ctx.Err() == nil {
		time.Sleep(time.Second + rand.N(4*time.Second))
		lines := readJournal(t, journal)
		if len(lines) == 0 {
			continue
		}
		holder := lines[len(lines)-1].pid
		_, alive := running.Load(holder)
		switch fault := rand.IntN(4); {
		case fault == 0:
			leader := f.servers[untilLeader(t, f.servers, "locks")]
			leader.Kill()
			time.Sleep(rand.N(2 * time.Second))
			must(t, leader.Start())
			faults["leader killed"]++
		case !alive:
		case fault == 1, *released != "":
			signalAll([]int{holder}, syscall.SIGKILL)
			faults["holder killed"]++
		default:
			paused, name := []int{holder}, "holder paused"
			if fault == 3 { // As when its VM is suspended: the watchdog cannot stop the command either.
				paused, name = family(holder), "holder and command paused"
			}
			signalAll(paused, syscall.SIGSTOP)
			time.Sleep(lockTTL/2 + rand.N(2*lockTTL))
			if len(paused) > 1 { // The command gets a head start, so that it acts on its stale token.
				signalAll(commandOf(paused), syscall.SIGCONT)
				time.Sleep(time.Second)
			}
			signalAll(paused, syscall.SIGCONT)
			faults[name]++
		}
	}
	contenders.Wait()
	t.Logf("faults: %v", faults)
	judgeJournal(t, readJournal(t, journal))
	judgeFencedWrites(t, f.servers[0])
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
	holders, stale, overlapped := map[uint64]int{}, map[uint64]bool{}, map[uint64]bool{}
	for _, l := range lines {
		if pid, ok := holders[l.token]; ok && pid != l.pid {
			t.Errorf("processes %d and %d both got token %d", pid, l.pid, l.token)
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
	t.Logf("%d critical sections; %d overlapped a later one, and %d writes with their tokens were refused", len(holders), len(overlapped), refused)
	if *released != "" && len(overlapped) > 0 {
		t.Error("critical sections overlapped")
	}
	if len(holders) < int(*contendFor/(10*lockTTL)) {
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
