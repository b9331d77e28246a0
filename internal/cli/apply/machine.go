// Package apply takes each version of an export to its service: check, install, reload, revert and report. A machine
// without I/O decides the steps, and a loop carries them out. See ADR 93.
package apply

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/fleet"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// The pause before a failed step is repeated doubles from pauseMin to pauseMax.
const pauseMin, pauseMax = time.Second, 30 * time.Second

// rejectAfter is the number of failures that reject a version.
const rejectAfter = 2

// A host without an earlier version may only lack something that is still on its way, such as the files of another key.
// It gives a rejected version these late tries.
const lateTriesMax, lateTryPause = 10, time.Minute

// failure is why a check or a run has failed. It is zero for a success.
type failure struct{ cause, output string }

// offer is a version that could be installed.
type offer struct {
	id      string // differs after each write of a key; needed only to inspect and to revert
	version kvclient.Version
	content *export.Content
	checkAs uint64 // see Delivery.Revision
}

// action is a step that the machine asks of the loop. Its comment names the event that must follow.
type action any

type (
	check    struct{ offer }            // compare and check; checked or finished follows, at any time
	install  struct{ next, good offer } // go on after checked; saved and finished follow before any other event
	decline  struct{}                   // give up after checked
	reload   struct{ revision uint64 }  // run the command; reloaded follows, at any time
	restore  struct{}                   // put the fallback back; restored follows before any other event
	wait     struct{ time.Duration }    // replace the timer; elapsed follows, at any time
	remember struct{ export.Failure }   // store the failure
	forget   struct{}                   // delete the fallback and the failure
	report   struct{ fleet.Outcome }    // publish it
	say      struct{ text string }      // log it
)

// inspect is the action that takes a fingerprint. inspected follows before any other event.
type inspect struct {
	content  *export.Content
	reverted bool // the destination has the fallback instead
}

// holding is what the destination has.
type holding int

const (
	unknown  holding = iota // what was there at the start, or a part of a change
	version                 // machine.installed
	fallback                // the last version that succeeded, or what was there before the first
)

// result is the service's answer to what the destination has.
type result int

const (
	unanswered result = iota
	accepted
	failed
)

// policy is the part of the flags that the machine needs.
type policy struct {
	reloads  bool   // there is a command; otherwise every install is accepted
	retries  bool   // a failed run is repeated
	reverts  bool   // it requires the other two
	inspects bool   // an edit of the files is reported, and stays until the next version
	rewrite  string // tells the user how to write the keys again
}

// machine decides what a host does next. The loop passes it each event, and then calls next until that returns nil.
//
// Installs do not wait for the command, so that a slow one cannot hold back a correction. With reverts, a version goes:
//
//	first try --fails--> fallback, reloaded until that succeeds --> second try --fails--> fallback, for good
//
// While the fallback fails too, the first try is repeated. An edit on the host suspends all of this.
type machine struct {
	policy
	queue    []action
	stopping bool

	latest     offer  // zero if the latest version has no content
	lastID     string // of the latest version that had content
	refusal    *fleet.Outcome
	checkDue   bool
	checking   bool
	installDue bool // the check has passed

	files     holding
	installed offer
	service   service
	ended     *failure // of a run whose result awaits an inspection
	overdue   bool     // the run in flight has taken warnEvery
	trial     trial
	edits     edits
	habit     habit

	good       offer // the last accepted version
	applied    *uint64
	otherFiles *int
	leftovers  []export.Leftover
	reported   *fleet.Outcome
}

// service is the state of the command for what the destination has now.
type service struct {
	result   result
	failure  failure // of failed
	due      bool
	running  bool
	outdated bool // the destination has changed during the run, so its result does not count
	waiting  bool // for the timer, which also paces a failing restore and the late tries
	pause    time.Duration
}

// trial is the state of a revert. Its export.Trial is also on the disk.
type trial struct {
	export.Trial
	final      bool // the installed version is on its second try, or a late one
	restoreDue bool
	stuck      string // why the last restore has failed
	abandoned  bool   // the restore before a stop has been tried
}

// newMachine resumes the trial of an earlier process.
func newMachine(p policy, t export.Trial) *machine {
	m := &machine{policy: p, trial: trial{Trial: t, restoreDue: t.Failure.Count > 0}}
	if !p.reverts && t != (export.Trial{}) { // The fallback would be stale by the time that --revert is back.
		m.trial, m.queue = trial{}, []action{forget{}}
	}
	return m
}

// offered takes a version, or the same one again. It must not be called while checking.
func (m *machine) offered(o offer) {
	known := m.latest.id == o.id
	m.latest, m.lastID, m.edits.due = o, o.id, true
	m.checkDue = m.failures() == 0 || m.secondTryDue()
	if m.checkDue {
		return
	}
	m.refusal = nil
	if m.installed.id == o.id {
		m.installed = o
	}
	if !known && m.failures() == rejectAfter {
		m.sayRejected(o)
	}
}

// withheld takes a version that has no content. reason is "" if the cause is not that version, as in an outage. It must not
// be called while checking.
func (m *machine) withheld(v kvclient.Version, reason string) {
	if reason != "" {
		m.latest, m.checkDue = offer{}, false
	}
	m.refuse(v, failure{cause: reason})
}

func (m *machine) refuse(v kvclient.Version, f failure) {
	if f.cause != "" {
		m.refusal = &fleet.Outcome{State: fleet.CheckFailed, Error: f.cause, Output: f.output, Version: v}
	}
	if m.files == unknown && m.trial.Fallback != nil { // No run will ever test these files.
		m.trial.restoreDue = true
	}
}

// checked means that the latest version differs from the destination, and has passed its check.
func (m *machine) checked() { m.installDue, m.edits.due = true, true }

// saved means that the disk has a fallback.
func (m *machine) saved(f export.Fallback) { m.trial.Fallback = &f }

// finished ends a check or an install. Unless ok, the cause is like the reason of withheld, and changed means a partial
// install.
func (m *machine) finished(changed, ok bool, f failure) {
	m.checking, m.checkDue = false, false
	if !ok {
		if changed {
			m.replaced(unknown)
		}
		m.refuse(m.latest.version, f)
		return
	}
	// The first version always gets a run, because an earlier process may have ended before its own.
	fresh := changed || m.files == unknown || m.edits.found || len(m.edits.stock) > 0 || m.preempted()
	other := m.files != version || m.installed.id != m.latest.id
	if fresh || other {
		m.trial.final = m.secondTryDue() || m.failures() == rejectAfter
		m.trial.restoreDue, m.trial.stuck, m.edits = false, "", edits{}
	}
	if fresh {
		m.replaced(version)
	} else if other && m.reverts && m.service.result == failed { // A new revision does not inherit a failure.
		m.service = service{due: true, running: m.service.running, outdated: m.service.outdated}
	}
	m.files, m.installed, m.refusal = version, m.latest, nil
	if m.trial.Failure.Count > 0 && m.failures() == 0 {
		m.record(export.Failure{})
	}
}

// preempted reports whether the latest version differs from the one that the service was last asked to load. If the
// destination has it already, someone else has written it, perhaps without a reload.
func (m *machine) preempted() bool {
	loaded := m.installed.content
	if m.files == fallback {
		loaded = cmp.Or(m.good.content, loaded)
	}
	return !m.latest.content.Equal(loaded)
}

// replaced notes a change of the destination.
func (m *machine) replaced(files holding) {
	m.files, m.edits = files, edits{}
	m.service = service{due: m.reloads && files != unknown, running: m.service.running, outdated: m.service.running}
	if !m.reloads {
		m.service.result = accepted
	}
}

// reloaded takes the result of a run. An inspection comes first, because the result may be that of an edit.
func (m *machine) reloaded(f failure) { m.ended, m.edits.due, m.overdue = &f, true, false }

// ranLong means that the run in flight has taken warnEvery.
func (m *machine) ranLong() { m.overdue = true }

// conclude acts on the result of a run.
func (m *machine) conclude(f failure) {
	s, cause := &m.service, f.cause
	outdated := s.outdated
	s.running, s.outdated = false, false
	switch {
	case cause != "" && m.stopping: // The stop signal may have ended the command too.
	case cause != "" && outdated:
		m.say("the command failed, and runs again for a later change: %s", cause)
	case outdated:
	case cause == "":
		*s = service{result: accepted}
		m.checkDue = m.checkDue || m.secondTryDue()
	case m.reverts && m.files == version && !m.edits.found:
		*s = service{result: failed, failure: f}
		m.fail()
	case m.retries:
		s.result, s.failure = failed, f
		m.say("the command failed, and runs again in %s: %s", m.backOff(), cause)
	default:
		s.result, s.failure = failed, f
		m.say("the command failed, and runs again after the next change: %s", cause)
	}
}

// fail starts a revert. The failure is stored first, so that a restart does not install the version again.
func (m *machine) fail() {
	f := export.Failure{ID: m.installed.id, Count: 1, Cause: m.service.failure.cause, Output: m.service.failure.output}
	if m.trial.final {
		f.Count, f.LateTries = rejectAfter, m.trial.Failure.LateTries
	}
	m.record(f)
	m.trial.restoreDue = true
	if m.trial.final {
		m.sayRejected(m.installed)
	} else {
		m.say("the command failed for revision %d, which is reverted, and tried again later: %s",
			m.installed.version.Revision, f.Cause)
	}
}

func (m *machine) record(f export.Failure) {
	m.trial.Failure = f
	m.queue = append(m.queue, remember{f})
}

// restored ends a restore. reason is "" for a success.
func (m *machine) restored(changed bool, reason string) {
	m.trial.stuck = reason
	if reason == "" {
		m.trial.restoreDue = false
		m.replaced(fallback)
		return
	}
	if pause := m.service.pause; changed {
		m.replaced(unknown)
		m.service.pause = pause
	}
	m.backOff()
}

func (m *machine) backOff() time.Duration {
	s := &m.service
	s.waiting, s.pause = true, min(max(2*s.pause, pauseMin), pauseMax)
	m.queue = append(m.queue, wait{s.pause})
	return s.pause
}

// elapsed ends a wait.
func (m *machine) elapsed() {
	s, t := &m.service, &m.trial
	if !s.waiting {
		return
	}
	s.waiting, s.due, m.edits.due = false, m.files != unknown && s.result != accepted, true
	switch {
	case m.files != fallback || t.Fallback == nil || s.pause < pauseMax || m.editStays():
	case m.failures() == 1:
		// The version may be the fix for a service that cannot start. Each revert resets the pause, so the tries are rare,
		// and a service that was only stopped normally starts with the fallback.
		m.checkDue = true
	case m.hasLateTries():
		m.checkDue = true
		t.Failure.LateTries++
		m.record(t.Failure) // Restarts must not add tries.
	}
}

// stop lets a check and a run finish, and starts no others.
func (m *machine) stop() { m.stopping = true }

// idle reports whether no check or run is in flight.
func (m *machine) idle() bool { return !m.checking && !m.service.running }

// failures returns how often the latest version has failed.
func (m *machine) failures() int {
	if m.trial.Failure.ID != m.latest.id {
		return 0
	}
	return m.trial.Failure.Count
}

func (m *machine) secondTryDue() bool {
	return m.failures() == 1 && m.files == fallback && m.service.result == accepted
}

func (m *machine) hasLateTries() bool {
	t := &m.trial
	return m.failures() == rejectAfter && t.Fallback != nil && t.Fallback.First && t.Failure.LateTries < lateTriesMax
}

func (m *machine) succeeded() bool {
	return m.files == version && m.service.result == accepted && !m.edits.found
}

// next returns the next action, or nil if the machine needs an event.
func (m *machine) next() action {
	if len(m.queue) > 0 {
		a := m.queue[0]
		m.queue = m.queue[1:]
		return a
	}
	if a := m.inspection(); a != nil {
		return a
	}
	if f := m.ended; f != nil {
		m.ended = nil
		m.conclude(*f)
		return m.next()
	}
	if a := m.nextWrite(); a != nil {
		return a
	}
	if o := m.outcome(); o != nil && !reflect.DeepEqual(o, m.reported) {
		m.reported = o
		return report{*o}
	}
	return m.nextStart()
}

// nextWrite returns the change of the disk that is due, or nil.
func (m *machine) nextWrite() action {
	s, t := &m.service, &m.trial
	if m.editStays() {
		return m.yieldToEdit()
	}
	if m.installDue {
		m.installDue = false
		return install{m.latest, m.good}
	}
	if m.succeeded() {
		m.good, m.applied = m.installed, new(m.installed.version.Revision)
		if t.Trial != (export.Trial{}) {
			*t = trial{}
			return forget{}
		}
	}
	// A service that starts while no export runs must not meet an untested version.
	if m.stopping && m.idle() && t.Fallback != nil && m.files != fallback && !t.abandoned {
		t.abandoned = true
		return restore{}
	}
	if t.restoreDue && !m.checking && !s.waiting && !t.abandoned {
		return restore{}
	}
	return nil
}

// nextStart returns the check, run or wait that is due, or nil.
func (m *machine) nextStart() action {
	switch s, t := &m.service, &m.trial; {
	case m.stopping:
	case m.checkDue && !m.checking:
		m.checkDue, m.checking = false, true
		return check{m.latest}
	case m.checking && m.failures() > 0: // The install would outdate a run.
	case s.due && !s.running && !t.restoreDue:
		s.due, s.running = false, true
		if m.files == fallback && t.Fallback != nil {
			return reload{t.Fallback.Revision}
		}
		return reload{m.installed.version.Revision}
	case m.hasLateTries() && s.result == accepted && !s.waiting && !m.edits.found:
		s.waiting, s.pause = true, lateTryPause
		return wait{s.pause}
	}
	return nil
}

// outcome returns what to report, or nil while a version awaits a first run that is not overdue. A change thus costs one
// report.
func (m *machine) outcome() *fleet.Outcome {
	o, t := fleet.Outcome{Version: m.latest.version}, &m.trial
	switch {
	case m.refusal != nil: // The run for an earlier version must not hide it.
		o = *m.refusal
	case m.failures() > 0 && t.stuck != "":
		o.State, o.Output = fleet.ReloadFailed, t.Failure.Output
		o.Error = "the command failed: " + t.Failure.Cause + "; so did the revert: " + t.stuck
	case m.failures() == rejectAfter:
		o.State, o.Error, o.Output = fleet.ReloadFailed, m.rejection(), t.Failure.Output
		o.Reverted = m.files == fallback && !m.edits.found
	case m.editStays():
		o.State, o.Error = fleet.CheckFailed, "its files have been changed on the host: "+nameFiles(m.edits.paths)+"; "+m.rewrite
	case m.failures() > 0:
		o.State, o.Output = fleet.Retrying, t.Failure.Output
		o.Error = "the command failed: " + t.Failure.Cause + "; the host has reverted the change, and will try it again"
	case m.succeeded():
		o.State, o.Version = fleet.Applied, m.installed.version
	case m.files == version && m.service.result == failed && !m.reverts:
		o.State, o.Version = fleet.ReloadFailed, m.installed.version
		o.Error, o.Output = "the command failed: "+m.service.failure.cause, m.service.failure.output
	case m.overdue:
		o.State = fleet.Pending
	default:
		return nil
	}
	o.Applied, o.OtherFiles, o.Warning = m.applied, m.otherFiles, leftoverWarning(m.leftovers)
	if m.overdue {
		o.Warning = strings.TrimSuffix(stillRunning(warnEvery)+"; "+o.Warning, "; ")
	}
	return &o
}

func (m *machine) rejection() string {
	text := "the command failed twice: " + m.trial.Failure.Cause + "; "
	if m.edits.found {
		text += "the files have since been changed on the host: " + nameFiles(m.edits.paths) + "; "
	} else if m.hasLateTries() {
		text += "the host has no earlier version, so it keeps trying for ten minutes; "
	}
	return text + m.rewrite
}

func (m *machine) sayRejected(o offer) {
	m.say("revision %d is rejected and reverted, because %s", o.version.Revision, m.rejection())
}

func (m *machine) say(format string, args ...any) {
	m.queue = append(m.queue, say{fmt.Sprintf(format, args...)})
}
