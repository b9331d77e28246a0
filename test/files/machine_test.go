//go:build linux

package files

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// enter gives a process the host name and the files of a machine, whose directory is the working directory. The recipes
// therefore run with their own paths, and clones share both name and path.
const enter = `hostname "$0"
mount --bind "$SOURCE/deploy" usr/share/cleat
mount --bind "$PROGRAM" usr/share/program
for dir in etc run usr/share var/lib; do mount --rbind $dir /$dir; done
cd /
export HOME=/ XDG_CONFIG_HOME=/etc
[ "$(command -v "${PROGRAM##*/}")" = "$PROGRAM" ] || PATH=${PROGRAM%/*}:$PATH
`

// serviceUser runs the services that need no privileges, so that they notice a file or directory they cannot read.
const serviceUser = 65534

// machine is a host with one service, and the export that the manual gives for it.
type machine struct {
	host
	group          *group
	name, addr     string
	recipe         string // the commands that start the export
	daemon, export *process.Program
	own            map[ownFile][]string // oldest first
}

func isolated(args ...string) *exec.Cmd {
	if os.Geteuid() != 0 {
		args = append([]string{"--map-root-user"}, args...)
	}
	return exec.Command("unshare", append([]string{"--mount", "--uts"}, args...)...)
}

// newMachine returns a machine that is installed, but not started.
func (g *group) newMachine(name, recipe string) *machine {
	addr, err := port.Address()
	g.check(err)
	m := &machine{host: host{g.t, ""}, group: g, name: name, addr: addr, recipe: recipe}
	m.install()
	return m
}

// install gives the machine a new disk, on which the service has the configuration of the image.
func (m *machine) install() {
	m.dir = m.t.TempDir()
	s, gid := m.group.service, 0
	if os.Geteuid() == 0 {
		gid = serviceUser
	}
	files := map[string]string{
		"etc/passwd":        "root:x:0:0::/:/bin/sh\n",
		"etc/group":         fmt.Sprintf("root:x:0:\n%s:x:%d:\n", s.name, gid),
		"usr/share/program": "",
	}
	for _, name := range []string{"server.pem", "server-key.pem"} {
		files["etc/"+name] = host{m.t, m.group.cluster.Servers[0].Dir}.read(name)
	}
	for name, text := range s.local {
		files[name] = strings.ReplaceAll(text, "$ADDR", m.addr)
	}
	m.writeTree(".", files)
	m.own = map[ownFile][]string{}
	m.writeOwn(s.render(image), false)
	for _, dir := range []string{"run", "usr/share/cleat", "var/lib/" + s.name} {
		m.check(os.MkdirAll(filepath.Join(m.dir, dir), 0o755))
	}
	m.check(os.Chmod(filepath.Join(m.dir, "var/lib", s.name), 0o777))
}

// spawn runs a script on the machine.
func (m *machine) spawn(script string) *process.Program {
	cmd := isolated("sh", "-ec", enter+script, m.name)
	cmd.Dir, cmd.SysProcAttr = m.dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = append(m.group.env("host"), "SOURCE="+m.group.source, "PROGRAM="+m.group.program, "ADDR="+m.addr)
	if os.Geteuid() == 0 {
		cmd.Env = append(cmd.Env, fmt.Sprintf("UNPRIVILEGED=setpriv --reuid %d --regid %[1]d --clear-groups", serviceUser))
	}
	p, err := process.Spawn(cmd, filepath.Join(m.t.TempDir(), "output"))
	m.check(err)
	m.t.Cleanup(func() {
		if m.t.Failed() && (p == m.export || p == m.daemon) {
			m.t.Logf("%s at %s: %s\n%s", m.name, m.addr, script, p.LogTail(40))
		}
		killGroup(p)
	})
	return p
}

func killGroup(p *process.Program) {
	if !p.Exited() { // Otherwise its id may belong to another process by now.
		_ = syscall.Kill(-p.Pid(), syscall.SIGKILL)
		<-p.Done()
	}
}

// startService restarts the service until it answers, as systemd would. It fails if nothing repairs a bad configuration.
func (m *machine) startService() {
	m.t.Helper()
	wait.For(m.t, "the service of "+m.name, func() error {
		if m.daemon == nil || m.daemon.Exited() {
			m.daemon = m.spawn(m.group.service.start)
		}
		v, err := m.group.service.ask(m.addr)
		if err == nil && v == (version{}) {
			err = errors.New("it serves nothing")
		}
		return err
	})
}

func (m *machine) stopService() { killGroup(m.daemon) }

// startExport returns once the new process has a live report. Until then, a rollout cannot know of it.
func (m *machine) startExport() {
	m.t.Helper()
	before := m.group.liveReports(m.name)
	m.export = m.spawn(strings.NewReplacer("cleat kv export", "exec cleat kv export", "localhost:9090", m.addr, "localhost:8080", m.addr).Replace(m.recipe))
	m.check(m.export.Poll(wait.Timeout, wait.Holds(func() bool {
		return slices.ContainsFunc(m.group.liveReports(m.name), func(key string) bool { return !slices.Contains(before, key) })
	})))
}

// retireExport stops the export as systemd does.
func (m *machine) retireExport() {
	m.check(m.export.Signal(syscall.SIGTERM))
	_, err := m.export.Wait(wait.Timeout)
	m.check(err)
}

func (m *machine) boot() {
	m.t.Helper()
	m.startExport()
	m.startService()
}

func (m *machine) powerOff() {
	killGroup(m.export)
	m.stopService()
}

// serves returns an error unless the service answers with a version.
func (m *machine) serves(want version) error {
	got, err := m.group.service.ask(m.addr)
	if err == nil && got != want {
		err = fmt.Errorf("%s at %s serves %v, not %v", m.name, m.addr, got, want)
	}
	return err
}
