//go:build unix

package child

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// process is an entry of the system's process table.
type process struct{ pid, group, session int }

// daemon reports whether the process has left this process's session.
func (p process) daemon() bool {
	own, _ := unix.Getsid(0) // It cannot fail for the calling process.
	return p.session != own
}

func everyProcess(process) bool { return true }

func ownGroup() int {
	group, _ := unix.Getpgid(0) // It cannot fail for the calling process.
	return group
}

// tree identifies the processes of a job.
type tree struct {
	root      int       // the subreaper above them
	unrelated []process // descendants of root that do not belong to the job
	command   int
	ownGroup  bool // the command leads a process group
}

func (t tree) processes() []process { return descendants(t.root, t.unrelated) }

// signal signals the command's own process group, if it has one, and the other processes that match. Errors are
// ignored, because a process may have exited or may belong to another user.
func (t tree) signal(sig syscall.Signal, match func(process) bool) {
	all := t.processes()
	if t.ownGroup {
		_ = syscall.Kill(-t.command, sig)
	}
	for _, p := range all {
		if (!t.ownGroup || p.group != t.command) && match(p) {
			_ = syscall.Kill(p.pid, sig)
		}
	}
}
