// Package job runs a command under a lock, and stops it before the lock can pass to another holder.
package job

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv/lock"
	"github.com/cleatkv/cleat/internal/sys/child"
)

const (
	// strayGrace is how long the processes that a command leaves behind may take to exit after a signal.
	strayGrace = time.Second

	pollMin, pollMax = time.Millisecond, 100 * time.Millisecond
)

// Run runs a command under the lock, forwards signals to it, and returns its exit code. When Run returns, no process of
// the job is left, except daemons after a normal exit. Processes that outlive the command may run for linger; if they
// must then be killed, Run fails. If the lock is lost before the job ends, Run returns the reason (l.Err).
func Run(l *lock.Lock, cmd *exec.Cmd, signals <-chan os.Signal, linger time.Duration) (int, error) {
	cmd.Env = append(cmd.Environ(), "CLEAT_FENCING_TOKEN="+strconv.FormatUint(l.Token, 10))
	if err := l.ErrAt(l.GiveUpAt()); err != nil {
		return 0, err
	}
	job, err := child.StartJob(cmd, l.Deadline())
	if err != nil {
		return 0, cmp.Or(l.ErrAt(l.GiveUpAt()), err)
	}
	defer job.Close()
	r := &run{options: l.Options(), job: job, linger: linger, exited: job.Exited(), lost: l.Lost()}
	for pause := pollMin; r.exited != nil || job.Running(); {
		var poll <-chan time.Time
		if !r.killAt.IsZero() {
			poll, pause = time.After(pause), min(2*pause, pollMax)
		}
		select {
		case sig := <-signals:
			r.forward(sig)
		case <-l.Extended():
			job.Extend(l.Deadline())
		case <-r.lost:
			r.lost = nil
			job.Abort()
			r.stopBy(time.Now(), l.Deadline())
		case <-r.exited:
			r.commandExited()
		case <-poll:
			r.enforce()
		}
	}
	// If this process was paused past the deadline, the watchdog has killed the job.
	if err := cmp.Or(l.ErrAt(l.Deadline()), r.err); err != nil || !r.cut {
		return r.code, err
	}
	return r.code, &cli.Error{Code: cmp.Or(r.code, cli.ExitGeneral),
		Err:   errors.New("killed the processes that the command left running, so their output may be incomplete"),
		Hints: []string{"wait for them in the command, allow more time with --linger, or start a daemon with setsid"}}
}

// run is the state of Run.
type run struct {
	options      lock.Options
	job          *child.Job
	linger       time.Duration
	exited, lost <-chan struct{} // each is set to nil once it has fired

	code        int
	err         error
	interrupted bool // a stop signal was forwarded
	cut         bool // processes that outlived the command were signaled

	terminateAt, killAt time.Time // zero until the job is ending
	terminated, warned  bool
}

func (r *run) forward(sig os.Signal) {
	r.job.Forward(sig)
	if slices.Contains(child.StopSignals, sig) {
		r.interrupted = true
		if r.exited == nil {
			r.cut = true
			r.stopAfter(strayGrace)
		}
	}
}

func (r *run) commandExited() {
	r.exited = nil
	// A command may handle a signal and still finish its work, as a shell or a database client does with Ctrl-C.
	r.code, r.err = r.job.Result()
	if r.err == nil && !r.job.Signaled() && (r.code == 0 || !r.interrupted) {
		r.stopAfter(r.linger)
		return
	}
	r.job.Abort()
	if r.err != nil {
		r.stopAfter(0)
	} else {
		r.stopAfter(min(r.linger, strayGrace))
	}
}

func (r *run) stopAfter(d time.Duration) {
	at := time.Now().Add(d)
	r.stopBy(at, at.Add(strayGrace))
}

// stopBy schedules SIGTERM and SIGKILL for the job, unless they are due earlier.
func (r *run) stopBy(terminate, kill time.Time) {
	if r.killAt.IsZero() || terminate.Before(r.terminateAt) {
		r.terminateAt = terminate
	}
	if r.killAt.IsZero() || kill.Before(r.killAt) {
		r.killAt = kill
	}
}

// enforce sends the signals that are due.
func (r *run) enforce() {
	now := time.Now()
	if now.Before(r.terminateAt) || r.exited == nil && !r.job.Running() {
		return
	}
	if !r.terminated {
		r.terminated, r.cut = true, true
		r.job.Terminate()
	}
	if !now.Before(r.killAt) {
		r.job.Kill()
	}
	if !r.warned && now.Sub(r.killAt) > strayGrace {
		r.warned = true
		r.options.Notify(fmt.Sprintf("waiting for a process under %s > %s that cannot be killed", r.options.Bucket, r.options.Key))
	}
}
