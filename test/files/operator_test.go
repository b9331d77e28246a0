//go:build linux

package files

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/test/wait"
)

// copiesPerFile is the manual's bound, for originals and for edits.
const copiesPerFile = 5

// ownFile is a file below the service's directory whose content no export has written.
type ownFile struct {
	name   string
	edited bool // the name was the export's
}

// writeOwn writes the files as an operator would, and remembers them for losesNothing.
func (m *machine) writeOwn(files map[string]string, edited bool) {
	m.writeTree(m.group.service.dir, files)
	for name, text := range files {
		f := ownFile{name, edited}
		m.own[f] = append(m.own[f], text)
	}
}

// losesNothing requires that the host's content is in place or in a private copy, and that the copies are bounded.
func (m *machine) losesNothing() {
	m.t.Helper()
	dir, allowed := m.group.service.dir, 0
	for f, texts := range m.own {
		texts = texts[max(0, len(texts)-copiesPerFile):]
		allowed += len(texts)
		for _, text := range texts {
			if m.read(filepath.Join(dir, f.name)) != text && !slices.Contains(m.copies(), text) {
				m.t.Fatalf("%s has lost this content of %s:\n%s", m.name, f.name, text)
			}
		}
	}
	// A killed export may copy its own last change, because it has not recorded it yet.
	if n := len(m.copies()); n > allowed+copiesPerFile {
		m.t.Fatalf("%s has %d copies for %d contents", m.name, n, allowed)
	}
}

func (m *machine) copies() (texts []string) {
	paths, err := filepath.Glob(filepath.Join(m.dir, m.group.service.dir, "*.cleat", "[oe]*-*-*"))
	m.check(err)
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.Mode() == 0o600 {
			texts = append(texts, host{m.t, ""}.read(path))
		}
	}
	return texts
}

// filesOnlyIn returns the files in which a version differs from another.
func (r run) filesOnlyIn(v, other version) map[string]string {
	files, old := r.service.render(v), r.service.render(other)
	maps.DeleteFunc(files, func(name, text string) bool { return old[name] == text })
	return files
}

// editFor changes one part on a host, and deletes another. The service must still start with that after a time.
func (r run) editFor(d time.Duration) {
	r.publish(r.next(1)).succeeds()
	m, hotfix := pick(r, r.machines), r.next(2)
	for name := range r.filesOnlyIn(r.latest, hotfix) {
		r.check(os.Remove(filepath.Join(m.dir, r.service.dir, name)))
	}
	m.writeOwn(r.filesOnlyIn(hotfix, r.latest), true)
	wait.True(r.t, "the report of the edit", func() bool {
		j := r.rollout()
		j.skipped = []*machine{m} // It may take five seconds.
		time.Sleep(time.Second)
		return j.finish() == cli.ExitGeneral && strings.Contains(j.Log(), "failed on 1 host: "+m.name)
	})
	time.Sleep(d)
	m.stopService()
	m.startService()
	r.check(m.serves(hotfix))
	r.publish(r.latest, "--if-changed=false").succeeds()
}

func (r run) edit() { r.editFor(0) }

// minutesPass outlasts the minute after which a watch repeats its version, with an edit and with a rejection.
func (r run) minutesPass() {
	const overAMinute = 65 * time.Second
	r.editFor(overAMinute)
	r.badChange()
	time.Sleep(overAMinute)
	r.keepsLatest()
	r.rollout().exits(cli.ExitGeneral, "failed on")
}

// fileOfTheHost publishes a name that a host already has, and rolls that back. The host's file must not return by itself.
func (r run) fileOfTheHost() {
	r.publish(r.next(2)).succeeds()
	m, good, local := pick(r, r.machines), r.latest, r.latest
	local[1] = r.next()[0]
	m.writeOwn(r.filesOnlyIn(local, good), r.service.file != "")
	m.writeOwn(map[string]string{local[1] + ".txt": "an operator's notes"}, false)
	r.publish(r.next(1)).succeeds()
	r.undo(good)
	r.rollout().succeeds()
}

// serviceCannotStart publishes the fix for a service that no longer starts with the last good version. Its supervisor
// misses the first try.
func (r run) serviceCannotStart() {
	r.goodChange()
	m, broken := pick(r, r.machines), r.latest[0]
	m.stopService()
	reverts := func() int { return strings.Count(m.export.Log(), "has its earlier content again") }
	before := reverts()
	r.publish(r.next(1, 1), "--wait 1s").finish()
	wait.True(r.t, "the revert of the fix", func() bool { return reverts() > before })
	m.daemon = m.spawn(fmt.Sprintf("while grep -rqw %s /%s/*; do sleep 1; done\n%s", broken, r.service.dir, r.service.start))
	wait.Within(r.t, 5*time.Minute, "the fix", func() error { return m.serves(r.latest) })
	r.rollout().succeeds()
}
