//go:build linux

package files

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	seed      = flag.Uint64("seed", 1, "chooses the steps of TestSeededDelivery")
	stepCount = flag.Int("steps", 0, "the number of steps of TestSeededDelivery, for all services together")
)

// Each recipe of the manual fails for every change that its service rejects, and lets the correction arrive.
func TestRecipes(t *testing.T) {
	t.Parallel()
	newWorld(t).eachService(t, 1, func(g *group) {
		m := g.machines[0]
		for i, f := range g.service.quickFlaws() {
			g.t.Log(f.name)
			g.publishFlawed(g.next(1, 1), f).exits(cli.ExitGeneral, "failed on 1 host: "+m.name)
			g.keepsLatest()
			m.stopService()
			m.startService()
			g.keepsLatest()
			g.publish(g.next(2-i, 1)).succeeds()
		}
		g.t.Log("only the last part changes")
		v := g.latest
		v[2] = "alone"
		g.publish(v).succeeds()
	})
}

// quickFlaws returns the flaws, in the short form without those that cost a timeout.
func (s *service) quickFlaws() []flaw {
	return slices.DeleteFunc(slices.Clone(s.flaws), func(f flaw) bool { return f.slow && testing.Short() })
}

// run is a seeded sequence of steps for one group. A step starts and ends with all machines running, but they may still
// be busy with a bad version of the step before.
type run struct {
	*group
	*rand.Rand
}

type step struct {
	name string
	do   func(run)
	slow bool // it waits for a lease, or for minutes
}

var steps = []step{
	{name: "a good change", do: run.goodChange},
	{name: "a bad change", do: run.badChange},
	{name: "a bad change", do: run.badChange},
	{name: "a stopped service", do: run.stoppedService},
	{name: "racing jobs", do: run.racingJobs},
	{name: "a rollback", do: run.rollback},
	{name: "a rollback during a wait", do: run.rollbackDuringWait},
	{name: "a cloned host", do: run.clonedHost},
	{name: "a failover", do: run.failover},
	{name: "an edit on a host", do: run.edit},
	{name: "a file of the host", do: run.fileOfTheHost},
	{name: "minutes pass", do: run.minutesPass, slow: true},
	{name: "a service that cannot start", do: run.serviceCannotStart, slow: true},
	{name: "a killed export", do: run.killedExport, slow: true},
	{name: "a reboot with a bad change", do: run.rebootWithBadChange, slow: true},
	{name: "a rebuilt host", do: run.rebuiltHost, slow: true},
	{name: "a host that is gone", do: run.goneHost, slow: true},
	{name: "deleted reports", do: run.deletedReports, slow: true},
}

// No job exits with 0 unless every service serves its version, no job fails without a cause that the step has arranged,
// no host needs a login to recover, and none loses content of its own.
// The groups share the cluster, so a failover also hits the steps of the others.
func TestSeededDelivery(t *testing.T) {
	t.Parallel()
	count := *stepCount
	if count == 0 {
		count = effort.Pick(8, 200)
	}
	t.Logf("replay with -seed %d -steps %d", *seed, count)
	newWorld(t).eachService(t, 2, func(g *group) {
		r := run{g, rand.New(rand.NewPCG(*seed, uint64(slices.Index(services, g.service))))}
		var deck []step
		for i := range count / len(services) {
			if len(deck) == 0 {
				deck = slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return s.slow && testing.Short() })
				r.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
			}
			g.t.Logf("%s step %d of %s: %s", time.Now().Format(time.TimeOnly), i+1, g.service.name, deck[0].name)
			deck[0].do(r)
			deck = deck[1:]
			for _, m := range g.machines {
				m.losesNothing()
			}
		}
		r.goodChange()
	})
}

func pick[T any](r run, all []T) T { return all[r.IntN(len(all))] }

func (r run) change() version { return r.next(r.IntN(3), r.IntN(3)) }

// pause lets a fault hit a random moment of a delivery.
func (r run) pause() { time.Sleep(time.Duration(r.IntN(1000)) * time.Millisecond) }

func (r run) goodChange() { r.publish(r.change()).succeeds() }

func (r run) badChange() {
	f := pick(r, r.service.quickFlaws())
	r.t.Log(f.name)
	r.publishFlawed(r.change(), f).exits(cli.ExitGeneral, "failed on")
}

func (r run) stoppedService() { r.changeWhileStopped(pick(r, r.machines)) }

// changeWhileStopped publishes while a service is down. A short wait fails, and a long one ends when the service is back.
func (r run) changeWhileStopped(m *machine) {
	m.stopService()
	j := r.publish(r.change())
	wait.For(r.t, "a wait to fail for "+m.name, func() error {
		short := r.rollout("--wait 1s")
		if code := short.finish(); code != cli.ExitGeneral || !strings.Contains(short.Log(), "failed on 1 host: "+m.name) {
			return fmt.Errorf("exit code %d:\n%s", code, short.Log())
		}
		return nil
	})
	if j.Exited() {
		r.t.Fatalf("the job has ended with exit code %d while a service was down:\n%s", j.finish(), j.Log())
	}
	m.startService()
	j.succeeds()
}

// overtake publishes a version, and has another writer change the key before that job can have ended.
func (r run) overtake(write func()) *job {
	m := pick(r, r.machines)
	r.check(m.export.Signal(syscall.SIGSTOP))
	first := r.publish(r.change())
	r.pause()
	write()
	r.check(m.export.Signal(syscall.SIGCONT))
	return first
}

func (r run) racingJobs() {
	var second *job
	if r.IntN(3) == 0 {
		r.t.Log("both publish the same")
		r.overtake(func() { second = r.publish(r.latest, "--if-changed=false") }).succeeds()
	} else {
		r.overtake(func() { second = r.publish(r.change()) }).exits(cli.ExitConflict)
	}
	second.succeeds()
}

// must runs a command that is safe to repeat, because a leader may be missing.
func (r run) must(format string, args ...any) {
	wait.For(r.t, format, func() error {
		_, err := process.Output(r.command(r.dir, fmt.Sprintf(format, args...)))
		return err
	})
}

// undo rolls the last write back.
func (r run) undo(to version) {
	r.must("cleat kv rollback fleet %s --before %d --force", r.service.key, r.revision())
	r.latest = to
}

func (r run) rollback() {
	r.goodChange()
	good := r.latest
	pick(r, []func(){r.goodChange, r.badChange})()
	r.undo(good)
	r.rollout().succeeds()
}

func (r run) rollbackDuringWait() {
	r.goodChange()
	good := r.latest
	r.overtake(func() { r.undo(good) }).exits(cli.ExitConflict)
	r.rollout().succeeds()
}

func (r run) clonedHost() {
	r.goodChange()
	original := pick(r, r.machines)
	clone := r.newMachine(original.name, original.recipe)
	r.machines = append(r.machines, clone)
	clone.startService()
	clone.startExport()
	r.rollout().succeeds()

	r.changeWhileStopped(pick(r, []*machine{original, clone}))

	clone.retireExport()
	clone.stopService()
	r.machines = r.machines[:len(r.machines)-1]
}

func (r run) failover() {
	j := r.publish(r.change())
	r.pause()
	r.killLeader(pick(r, []string{"fleet", "rollout"}), j.succeeds)
}

func (r run) killedExport() {
	m := pick(r, r.machines)
	j := r.publish(r.change())
	r.pause()
	m.export.Kill()
	m.startExport()
	j.succeeds()
}

func (r run) rebootWithBadChange() {
	r.goodChange()
	r.badChange()
	r.pause()
	m := pick(r, r.machines)
	m.powerOff()
	m.boot()
	r.keepsLatest()
	r.awaitLiveReports(m, 1) // Until then, the dead process would be the one to answer for the host.
}

// awaitLiveReports waits for the time in which a dead process still counts.
func (r run) awaitLiveReports(m *machine, want int) {
	wait.Within(r.t, jobTimeout, "the live reports of "+m.name, wait.Holds(func() bool {
		time.Sleep(time.Second) // Each listing costs a consumer.
		return len(r.liveReports(m.name)) == want
	}))
}

func (r run) rebuiltHost() {
	r.goodChange()
	m := pick(r, r.machines)
	m.powerOff()
	m.install()
	m.startService()
	r.awaitLiveReports(m, 0)
	r.publish(r.latest, "--wait 5s").exits(cli.ExitUnavailable, m.name, "offline")
	m.startExport()
	r.rollout().succeeds()
}

func (r run) goneHost() {
	r.goodChange()
	m := pick(r, r.machines)
	m.powerOff()
	r.publish(r.change(), "--wait 5s").exits(cli.ExitUnavailable, m.name)
	j := r.publish(r.latest, "--skip-offline")
	j.skipped = []*machine{m}
	j.exits(cli.ExitOK, "skip", m.name)
	m.boot()
	r.rollout().succeeds()
}

func (r run) deletedReports() {
	m := pick(r, r.machines)
	r.must("cleat kv del rollout '%s.*' --force", m.name)
	r.awaitLiveReports(m, 1)
	r.changeWhileStopped(m)
}
