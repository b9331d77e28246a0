package lock

import (
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/sys/child"
)

// strayGrace is how long the processes that a command leaves behind may take to exit after SIGTERM.
const strayGrace = time.Second

// Run runs a command under the lock, forwards signals to it, and returns its exit code. The command and its children
// have been stopped when Run returns. If the lock is lost before the command exits, Run returns the reason (l.Err).
func (l *Lock) Run(cmd *exec.Cmd, signals <-chan os.Signal) (int, error) {
	cmd.Env = append(cmd.Environ(), "CLEAT_FENCING_TOKEN="+strconv.FormatUint(l.Token, 10))
	group, err := child.NewGroup()
	if err != nil {
		return 0, err
	}
	defer group.Close()
	if !time.Now().Before(l.giveUpAt()) {
		l.lose(l.expired())
	}
	if err := l.Err(); err != nil {
		return 0, err
	}
	if err := group.Start(cmd, l.Deadline()); err != nil {
		return 0, err
	}
	for {
		select {
		case sig := <-signals:
			group.Signal(sig)
		case <-l.extends:
			group.Extend(l.Deadline())
		case <-l.Lost():
			group.Stop(l.Deadline())
			return 0, l.Err()
		case <-group.Exited():
			if !time.Now().Before(l.Deadline()) { // This process was paused, and the watchdog killed the command.
				l.lose(l.expired())
			}
			err := l.Err()
			group.Stop(time.Now().Add(min(strayGrace, time.Until(l.Deadline()))))
			return group.ExitCode(), err
		}
	}
}
