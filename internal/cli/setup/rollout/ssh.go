package rollout

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

const (
	connectTimeout = "ConnectTimeout=10"
	asRoot         = `$([ "$(id -u)" = 0 ] || echo sudo)`

	exitNoSudo       = 77
	exitDisconnected = 255
)

// ssh returns a command without standard input, which belongs to the script that has called apply.sh.
func (r *Rollout) ssh(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "ssh", args...)
	cmd.Stderr, cmd.WaitDelay = r.Log, 5*time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // It must restore the terminal.
	return cmd
}

// exitCode runs a command. It returns -1 if that was killed or did not start.
func exitCode(cmd *exec.Cmd) int {
	_ = cmd.Run()
	return cmd.ProcessState.ExitCode()
}

// runScript runs install.sh from a private temporary directory on the host, and returns its exit code. The files travel
// in a connection of their own, which leaves the terminal free for sudo's password.
func (r *Rollout) runScript(ctx context.Context, s step, options ...string) (code int, err error) {
	remote := "/tmp/cleat-" + rand.Text()
	defer func() {
		if code >= 0 && code != exitDisconnected { // The remote shell has deleted the keys.
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), surveyTimeout)
		defer cancel()
		if r.ssh(ctx, "-o", connectTimeout, s.Address, "rm -rf "+remote).Run() != nil {
			r.say("delete %s on %s, because it may hold keys", remote, s.Address)
		}
	}()
	terminal := cli.IsTerminal(os.Stdin) && r.ssh(ctx, s.Address, `[ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null`).Run() != nil
	if code, err := r.upload(ctx, s.Address, remote, terminal); err != nil {
		return code, err
	}
	script := fmt.Sprintf(`trap 'rm -rf %[1]s' EXIT; trap 'exit 1' HUP INT PIPE TERM
[ ! -f %[2]s/server-key.pem ] || echo 'warning: an earlier installation left keys in ~/%[2]s; delete that directory' >&2
%[3]s sh %[1]s/%[2]s/install.sh %[4]s`, remote, s.Address, asRoot, cli.Words(slices.Concat(s.options, options)...))
	cmd := r.ssh(ctx, s.Address, script)
	if terminal {
		cmd = r.ssh(ctx, "-t", s.Address, script)
		cmd.Stdin = os.Stdin
	}
	cmd.Stdout = r.Out
	return exitCode(cmd), nil
}

// upload copies a host's directory into remote. It follows symbolic links, which may lead to a vault.
func (r *Rollout) upload(ctx context.Context, host, remote string, terminal bool) (code int, err error) {
	pack := exec.CommandContext(ctx, "tar", "-C", r.Dir, "-chf", "-", host)
	pack.Stderr = r.Log
	archive, err := pack.Output()
	if err != nil {
		return cli.ExitGeneral, fmt.Errorf("cannot read the files of %s: %w", host, err)
	}
	script := fmt.Sprintf("mkdir -m 700 %[1]s && tar -C %[1]s -xmf - || { rm -rf %[1]s; exit 1; }", remote)
	if !terminal {
		script = fmt.Sprintf("%s true </dev/null || exit %d; %s", asRoot, exitNoSudo, script)
	}
	cmd := r.ssh(ctx, host, script)
	cmd.Stdin = bytes.NewReader(archive)
	code = exitCode(cmd)
	switch code {
	case 0:
		return code, nil
	case exitNoSudo:
		return code, fmt.Errorf("sudo failed on %s; if it needs a password, run this script in a terminal", host)
	}
	return code, fmt.Errorf("cannot copy the files to %s; to skip a host, name the others", host)
}
