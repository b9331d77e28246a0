package apply

import (
	"cmp"

	"github.com/cleatkv/cleat/internal/cli/export"
)

// edits is what inspections have found since the export last changed the destination.
type edits struct {
	scope       *export.Content // its names are inspected
	baseline    string          // the fingerprint without an edit; "" before the first inspection
	provisional bool            // the next run may change the files, and its end sets the baseline
	due         bool

	found bool
	since string // machine.lastID at the last inspection without an edit; only another version overrides the edit
}

// habit is what the command has been seen to do to the files. It only increases.
type habit int

const (
	unobserved habit = iota
	leavesFiles
	rewritesFiles
)

// ticked asks for an inspection. So does every event that can lead to a write or a verdict.
func (m *machine) ticked() { m.edits.due = true }

// inspection returns the inspection that must precede any other step, or nil.
func (m *machine) inspection() action {
	e := &m.edits
	if e.baseline == "" {
		e.scope = cmp.Or(m.installed.content, m.latest.content)
	}
	due := e.due
	switch {
	case !m.inspects || m.files == unknown || e.scope == nil:
		return nil
	case e.baseline == "":
		due = !m.service.running || m.service.result != unanswered
	case e.provisional:
		due = m.ended != nil
	}
	if !due {
		return nil
	}
	return inspect{e.scope, m.files == fallback}
}

// inspected takes a fingerprint.
func (m *machine) inspected(fingerprint string) {
	e := &m.edits
	e.due = false
	switch differs := fingerprint != e.baseline; {
	case e.baseline == "":
		// A command may adapt a new version. During a revert, when operators repair files, it has shown whether it does.
		e.baseline, e.provisional = fingerprint, m.service.result == unanswered && (m.failures() == 0 || m.habit != leavesFiles)
	case e.provisional && differs:
		e.baseline, e.provisional, m.habit = fingerprint, false, rewritesFiles
	case e.provisional:
		e.provisional, m.habit = false, max(m.habit, leavesFiles)
	case differs && !e.found:
		e.found = true
		if m.editStays() {
			m.say("warning: the files have been changed on the host, and stay until the key is written or this export restarts; %s", m.rewrite)
		}
	case !differs && e.found: // The service may still run the edit.
		m.replaced(m.files)
	}
	if !e.found {
		e.since = m.lastID
	}
}

// editStays reports whether the files have an edit that is newer than the latest version. It may be an emergency fix, so
// nothing is installed or restored meanwhile.
func (m *machine) editStays() bool { return m.edits.found && m.edits.since == m.lastID }

// yieldToEdit drops the try that would overwrite an edit.
func (m *machine) yieldToEdit() action {
	if m.checkDue || m.installDue {
		m.checkDue, m.refusal = false, nil
	}
	if !m.installDue {
		return nil
	}
	m.installDue, m.checking = false, false
	return decline{}
}
