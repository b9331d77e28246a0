// Package rollout implements apply.sh, which installs the directory of `cleat init` on the hosts. It checks all of them
// first, and then runs install.sh on one at a time. See docs/dev/adr/0062-generated-clusters.md.
package rollout

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/cli/setup"
)

// Rollout is one run of apply.sh.
type Rollout struct {
	Dir     string
	Only    []string // the addresses of the hosts to install, in order; empty means all
	Timeout time.Duration

	NewCluster, QuorumLost, Restart, Overwrite, IgnoreBackup, AcceptMemoryLoss bool

	Out, Log io.Writer

	authorities string // a temporary file; see writeAuthorities
}

// The exit codes of install.sh.
const (
	exitNeedsRestart = 3
	exitUnhealthy    = 4
)

// step is a host to install, with the options of its install.sh.
type step struct {
	setup.Host
	options []string
}

// Run stops at the first failure, and is safe to repeat.
func (r *Rollout) Run(ctx context.Context) error {
	all, err := setup.Hosts(r.Dir, time.Now())
	if err != nil {
		return err
	}
	if r.read(setup.Context("admin")) == "" {
		return errors.New("contexts/admin.json is missing; put passwords/admin back, and run cleat init")
	}
	f, err := os.CreateTemp("", "cleat-ca-")
	if err != nil {
		return err
	}
	r.authorities = f.Name()
	defer func() { _ = os.Remove(r.authorities) }()
	if err := r.writeAuthorities(f); err != nil {
		return err
	}
	steps, err := r.check(ctx, all)
	if err != nil {
		return fmt.Errorf("no host was changed: %w", err)
	}
	for i, s := range steps {
		fmt.Fprintln(r.Out, "==", s.Address)
		if err := r.install(ctx, s, steps[i:]); err != nil {
			return fmt.Errorf("%w. Later hosts are unchanged", err)
		}
	}
	if !r.await(ctx, func() (string, bool) { return r.healthy(ctx, len(all)) }) {
		return errors.New("the hosts use the new files, but the cluster has problems")
	}
	if len(r.Only) > 0 {
		return nil
	}
	return os.RemoveAll(filepath.Join(r.Dir, setup.PreviousAdminFile))
}

// rolling reports whether the cluster must stay available throughout.
func (r *Rollout) rolling() bool { return !r.NewCluster && !r.QuorumLost }

// check returns the steps of the rollout, if every host passes.
func (r *Rollout) check(ctx context.Context, all []setup.Host) (steps []step, err error) {
	selected, err := r.selected(all)
	if err != nil {
		return nil, err
	}
	found, err := r.survey(ctx, all, selected)
	if err != nil {
		return nil, err
	}
	cluster := r.runningCluster(ctx)
	for _, h := range selected {
		if err := r.checkCertificate(h, found[h]); err != nil {
			return nil, err
		}
		s := step{h, r.options()}
		if setup.ScriptVersion(r.read(h.Address, "install.sh")) < setup.ScriptChecks {
			r.say("warning: cannot check %s first, because its install.sh is an edited one of version 0.6; merge install.sh.new", h.Address)
			steps = append(steps, s)
			continue
		}
		s.options = append(s.options, "--cluster="+cluster, "--backup-age="+r.backupAge(h, found))
		if len(selected) > 1 { // Otherwise the check that begins the installation is enough.
			fmt.Fprintln(r.Out, "Checking", h.Address)
			switch code, err := r.runScript(ctx, s, "--check"); {
			case err != nil:
				return nil, err
			case code != 0:
				return nil, fmt.Errorf("%s failed its check", h.Address)
			}
			s.options = append(s.options, "--checked")
		}
		steps = append(steps, s)
	}
	return steps, nil
}

func (r *Rollout) selected(all []setup.Host) (hosts []setup.Host, err error) {
	if len(r.Only) == 0 {
		return all, nil
	}
	for _, address := range r.Only {
		i := slices.IndexFunc(all, func(h setup.Host) bool { return h.Address == address })
		if i < 0 {
			return nil, fmt.Errorf("the cluster has no host %s", address)
		}
		hosts = append(hosts, all[i])
	}
	return hosts, nil
}

// options returns the options that every version of install.sh accepts.
func (r *Rollout) options() (options []string) {
	if r.NewCluster {
		options = append(options, "--new-cluster")
	}
	if r.Overwrite {
		options = append(options, "--overwrite")
	}
	if r.rolling() {
		options = append(options, "--wait", strconv.Itoa(int(r.Timeout.Seconds())))
	}
	return options
}

// install updates one host. remaining are the steps that have yet to finish, including s.
func (r *Rollout) install(ctx context.Context, s step, remaining []step) (err error) {
	const advice = "if most servers are down, add --quorum-lost"
	code := exitNeedsRestart
	if !r.Restart {
		code, err = r.runScript(ctx, s)
	}
	if code == exitNeedsRestart {
		if err := r.checkMemory(ctx, remaining); err != nil {
			return fmt.Errorf("%s was not restarted, because %w\nThen run this script again", s.Address, err)
		}
		if r.rolling() && !r.await(ctx, func() (string, bool) { return r.okToStop(ctx, s.Name) }) {
			return fmt.Errorf("it is not safe to restart %s; %s", s.Address, advice)
		}
		code, err = r.runScript(ctx, s, "--restart")
	}
	switch {
	case err != nil, code == 0:
		return err
	case code == exitUnhealthy:
		return fmt.Errorf("%s is not healthy; %s", s.Address, advice)
	}
	return fmt.Errorf("stopped at %s", s.Address)
}

// await repeats a test until it passes or the timeout ends, and prints its last output.
func (r *Rollout) await(ctx context.Context, test func() (output string, ok bool)) bool {
	began := time.Now()
	for shown := began; ctx.Err() == nil; time.Sleep(time.Second) {
		switch output, ok := test(); {
		case ok:
			fmt.Fprintln(r.Out, output)
			return true
		case time.Since(began) >= r.Timeout:
			fmt.Fprintln(r.Log, output)
			return false
		case time.Since(shown) >= 15*time.Second:
			r.say("waiting: %s", output)
			shown = time.Now()
		}
	}
	return false
}

func (r *Rollout) say(format string, args ...any) {
	fmt.Fprintf(r.Log, "apply.sh: "+format+"\n", args...)
}

// read returns the contents of a file in the directory, or "" if there is none.
func (r *Rollout) read(path ...string) string {
	text, _ := os.ReadFile(filepath.Join(r.Dir, filepath.Join(path...)))
	return string(text)
}
