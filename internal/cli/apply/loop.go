package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/cli/export"
)

// inspectInterval is how long an edit of the installed files can go unnoticed.
const inspectInterval = 5 * time.Second

// loop does the I/O of a machine. Its goroutine owns the machine. The watch, the check and the command each run beside it,
// but it handles nothing else during an install or a restore, so the machine knows whether one fell into a run.
type loop struct {
	*Host
	m *machine

	checked  chan struct{} // the replacement has passed its check, and waits for proceed
	proceed  chan error
	finished chan replacement
	reloaded chan error
	timer    <-chan time.Time
	overdue  <-chan time.Time // of the run in flight

	request *request // the delivery that awaits its answer
	started bool     // a version has been installed
	stale   bool     // the last one was not
	changed bool     // the last one has changed the destination
	stuck   string   // the last failure of a restore that was logged
}

type request struct {
	Delivery
	answer chan error
}

type replacement struct {
	changed bool
	err     error
}

// errDeclined ends a replacement before its first change.
var errDeclined = errors.New("the install was declined")

// partialError is the failure of an install that has changed some files.
type partialError struct{ cause error }

func (e partialError) Error() string { return "the change is incomplete: " + e.cause.Error() }
func (e partialError) Unwrap() error { return e.cause }

func newLoop(h *Host, m *machine) *loop {
	return &loop{Host: h, m: m, checked: make(chan struct{}), proceed: make(chan error),
		finished: make(chan replacement, 1), reloaded: make(chan error, 1)}
}

// run calls follow, which delivers versions one at a time. It returns once follow has, and no command runs any longer.
func (l *loop) run(ctx context.Context, follow func(deliver func(Delivery) error) error) (err error) {
	requests, ended := make(chan *request), make(chan error)
	go func(ended chan<- error) {
		ended <- follow(func(d Delivery) error {
			r := &request{d, make(chan error, 1)}
			requests <- r
			return <-r.answer
		})
	}(ended)
	inspections := time.NewTicker(inspectInterval)
	defer inspections.Stop()
	for {
		for a := l.m.next(); a != nil; a = l.m.next() {
			l.do(ctx, a)
		}
		incoming := requests
		if l.m.checking {
			incoming = nil
		} else {
			l.answer(nil) // The machine has declined the version, or it is stopping.
		}
		if ended == nil && l.m.idle() {
			return err
		}
		select {
		case l.request = <-incoming:
			l.receive(ctx, l.request.Delivery)
		case <-l.checked:
			l.m.checked()
		case r := <-l.finished:
			l.finish(ctx, r)
		case <-l.overdue:
			l.m.ranLong()
		case err := <-l.reloaded:
			l.overdue = nil
			if ctx.Err() != nil { // The signal may have ended the command before it has ended follow.
				l.m.stop()
			}
			l.m.reloaded(failure{textOf(err), outputOf(err)})
		case <-l.timer:
			l.m.elapsed()
		case <-inspections.C:
			l.m.ticked()
		case err = <-ended:
			ended = nil
			l.m.stop()
		}
	}
}

func (l *loop) receive(ctx context.Context, d Delivery) {
	if d.Err != nil {
		l.stale = true
		l.m.withheld(d.Version, reasonFor(ctx, d.Err))
		l.answer(d.Err)
		return
	}
	o := offer{version: d.Version, content: d.Content, checkAs: d.Revision}
	if l.m.inspects {
		o.id = identify(d)
	}
	l.m.offered(o)
}

func (l *loop) answer(err error) {
	if l.request != nil {
		l.request.answer <- err
		l.request = nil
	}
}

func (l *loop) do(ctx context.Context, a action) {
	switch a := a.(type) {
	case check:
		go func() { l.finished <- l.replace(ctx, a.offer) }()
	case install:
		l.proceed <- l.save(a)
		l.finish(ctx, <-l.finished)
	case decline:
		l.proceed <- errDeclined
		<-l.finished
	case reload:
		l.overdue = time.After(warnEvery)
		go func() { l.reloaded <- l.runReload(a.revision) }()
	case restore:
		l.restore()
	case inspect:
		if a.reverted {
			l.m.inspected(l.File.FallbackFingerprint(a.content))
		} else {
			l.m.inspected(l.File.Fingerprint(a.content))
		}
	case wait:
		l.timer = time.After(a.Duration)
	case remember:
		l.warn("a restart will forget the failure", l.File.RecordFailure(a.Failure))
	case forget:
		l.warn("cannot delete the version that was saved for --revert", l.File.EndTrial())
	case report:
		if l.Reporter != nil {
			l.Reporter.Publish(a.Outcome)
		}
	case say:
		l.Notify(a.text)
	}
}

// replace runs beside the loop, and waits for it between the check and the install.
func (l *loop) replace(ctx context.Context, o offer) replacement {
	f := l.File
	if f.Path == "" {
		return replacement{changed: true}
	}
	if l.Check.Line != "" {
		f.Check = func(candidate string) error { return l.runCheck(ctx, candidate, o.checkAs) }
	}
	f.Before = func() error {
		l.checked <- struct{}{}
		return <-l.proceed
	}
	changed, err := f.Replace(o.content)
	err = f.ExplainAccess(err)
	if changed && err != nil {
		err = partialError{err}
	}
	return replacement{changed, err}
}

func (l *loop) save(a install) error {
	if !l.Revert {
		return nil
	}
	saved, err := l.File.SaveFallback(a.next.content, a.good.content, a.good.version.Revision)
	if err == nil {
		l.m.saved(saved)
	}
	return err
}

func (l *loop) finish(ctx context.Context, r replacement) {
	switch {
	case l.File.Path == "":
	case r.err != nil && l.request == nil: // The watch logs the failures of its own deliveries.
		l.Notify(l.kept(r.err).Error())
	case r.err != nil:
	case r.changed || !l.started:
		l.Written(l.m.latest.content)
	case l.stale:
		l.Notify(l.File.Path + " is current again")
	}
	if r.err == nil && !r.changed && l.m.good.content != nil && l.m.preempted() { // No install has saved a fallback.
		l.warn("a failure will not be reverted", l.save(install{l.m.latest, l.m.good}))
	}
	l.started, l.stale, l.changed = l.started || r.err == nil, r.err != nil, r.changed
	if l.request != nil {
		r.err = cmp.Or(r.err, l.request.Flaw)
	}
	l.m.surveyed(l.File.OtherFiles(), l.File.Leftovers())
	l.m.finished(r.changed, r.err == nil, failure{reasonFor(ctx, r.err), outputOf(r.err)})
	l.answer(r.err)
}

func (l *loop) restore() {
	changed, err := l.File.RestoreFallback()
	err = l.File.ExplainAccess(err)
	reason := ""
	if err != nil {
		reason = cmp.Or(export.Reason(err), "the host's log says why")
	}
	if err == nil && changed {
		l.Notify(l.File.Path + " has its earlier content again")
	} else if textOf(err) != l.stuck {
		l.warn("cannot revert "+l.File.Path+", will retry", err)
	}
	l.stuck = textOf(err)
	l.m.surveyed(l.File.OtherFiles(), l.File.Leftovers())
	l.m.restored(changed, reason)
}

func (l *loop) warn(text string, err error) {
	if err != nil {
		l.Notify(fmt.Sprintf("warning: %s: %v", text, err))
	}
}

// reasonFor returns "" unless an error rejects a version.
func reasonFor(ctx context.Context, err error) string {
	if err == nil || ctx.Err() != nil {
		return ""
	}
	return export.Reason(err)
}

func outputOf(err error) string {
	failed, _ := errors.AsType[commandError](err)
	return failed.output
}

func textOf(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
