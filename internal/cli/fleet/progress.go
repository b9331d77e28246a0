package fleet

import (
	"sync"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// Progress derives the outcomes of an export. Its reloads run beside its deliveries, so the two may be at different
// versions. It publishes nothing while a reload is pending, so a change costs one report.
type Progress struct {
	Publish func(Outcome) // must not block

	mu        sync.Mutex
	installed *Outcome // of the file's content; its State is "" until the first reload has ended
	refused   *Outcome // of the latest version, if that is not installed
	applied   *uint64
}

// Replaced records that a version has replaced the file. The returned function takes the result of each reload for it.
func (p *Progress) Replaced(v kvclient.Version) (reloaded func(error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := &Outcome{Version: v}
	p.installed, p.refused = o, nil
	return func(err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		o.State, o.Error = Applied, ""
		if err != nil {
			o.State, o.Error = ReloadFailed, "the command failed: "+err.Error()
		}
		p.publish(o)
	}
}

// Unchanged records a version that leaves the file equal, so it shares the outcome of the file. It must follow a Replaced.
func (p *Progress) Unchanged(v kvclient.Version) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.installed.Version, p.refused = v, nil
	if p.installed.State != "" {
		p.publish(p.installed)
	}
}

// Refused records a version that was not installed.
func (p *Progress) Refused(v kvclient.Version, reason string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refused = &Outcome{State: CheckFailed, Error: reason, Version: v}
	p.publish(p.refused)
}

func (p *Progress) publish(o *Outcome) {
	if o.State == Applied {
		p.applied = new(o.Version.Revision)
	}
	if p.refused != nil { // The reload of an earlier version must not hide it.
		o = p.refused
	}
	o.Applied = p.applied
	p.Publish(*o)
}
