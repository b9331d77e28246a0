package lockledger

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// program returns a function that runs a contender's process until it exits.
func (r runner) program() func() {
	command, err := process.Command()
	r.must(err)
	root, err := process.Root()
	r.must(err)
	script := filepath.Join(root, "test/lockledger/testdata/contender")
	args := []string{cmp.Or(r.Release, command[0]), string(r.Form), r.bucket, r.Key, "--ttl", r.TTL.String()}
	switch {
	case r.Form == JavaScript:
		args = []string{"node", script + ".mjs"}
	case r.Form == Python, r.Form == Uvloop:
		args = []string{process.Python(r.t), "-B", script + ".py", string(r.Form)}
	case r.Form == Elect:
		args = append(args, "candidate", "-o", "jsonl")
	case r.Release != "":
		args = append(args, "--", "bash", script+".sh")
	default: // The work is a grandchild in its own process group, which the earliest releases cannot stop.
		args = append(args, "--", "sh", "-c", `timeout 24h bash "$0"; :`, script+".sh")
	}
	env := slices.Concat(r.env, []string{"NATS_URL=" + r.Servers, "CLEAT=" + command[0], "JOURNAL=" + r.journal.Name(),
		"BUCKET=" + r.bucket, "KEY=" + r.Key, fmt.Sprint("CONTENDER=", r.index),
		fmt.Sprint("TTL_MS=", r.TTL.Milliseconds()), fmt.Sprint("HOLD_MS=", r.Hold.Milliseconds()),
		"PYTHONPATH=" + filepath.Join(root, "clients/python/src")})
	return func() {
		if err := r.run(args, env); err != nil && r.ctx.Err() == nil {
			r.t.Logf("%s: %v", r, err)
			loop.Sleep(r.ctx, time.Second)
		}
	}
}

func (r runner) run(args, env []string) error {
	cmd := exec.CommandContext(r.ctx, "sh", append([]string{"-c", `HOLDER=$$ exec "$0" "$@"`}, args...)...)
	// With a pipe, Wait also waits for the job of a killed contender, which could still write to the journal.
	var stderr bytes.Buffer
	cmd.Env, cmd.Stderr, cmd.WaitDelay = env, &stderr, wait.Timeout
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	r.processes.Store(cmd.Process.Pid, true)
	defer r.processes.Delete(cmd.Process.Pid)
	if r.Form == Elect {
		r.followLeader(cmd.Process, stdout)
	}
	switch err := cmd.Wait(); {
	case strings.Contains(stderr.String(), "error: lost "+r.bucket):
		r.record(time.Now(), lost, 0, cmd.Process.Pid)
	case cmd.ProcessState.ExitCode() > 0:
		return fmt.Errorf("%w: %s", err, &stderr)
	}
	return nil
}

// followLeader reports for cleat elect, which leads from its output until it exits or is told to resign.
func (r runner) followLeader(p *os.Process, stdout io.Reader) {
	var leader struct{ Token uint64 }
	if json.NewDecoder(stdout).Decode(&leader) != nil {
		return
	}
	name, end := started, time.Now().Add(r.Hold)
	for now := time.Now(); now.Before(end) && alive(p.Pid); now = time.Now() {
		r.record(now, name, leader.Token, p.Pid)
		name = working
		time.Sleep(reportInterval)
	}
	_ = p.Signal(syscall.SIGTERM) // It may have exited.
}

// alive reports whether a child process has not exited yet. It needs Linux.
func alive(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !bytes.Contains(stat, []byte(") Z "))
}
