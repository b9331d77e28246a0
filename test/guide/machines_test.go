package guide

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"github.com/cleatkv/cleat/test/process"
)

// A block that opens with "```sh on n1 n2" runs on those machines, where the package is installed. Each machine is a
// loopback address and a directory that stands for its root. systemctl runs the packaged unit's command from /, as an
// unprivileged user if the test has the privilege to become one.

var machineName = regexp.MustCompile(`(DNS:)?n([1-9])\.example\.com`)

// onLoopback replaces the names of machines by their addresses.
func onLoopback(text string) string {
	return machineName.ReplaceAllStringFunc(text, func(name string) string {
		m := machineName.FindStringSubmatch(name)
		if m[1] != "" {
			return "IP:127.0.1." + m[2]
		}
		return "127.0.1." + m[2]
	})
}

// runOn types a block's commands on a machine.
func (r *reader) runOn(name string, b block) {
	r.t.Helper()
	if runtime.GOOS != "linux" {
		r.t.Skip("the production guide needs Linux, for systemd's paths and several loopback addresses")
	}
	root, owner := r.machine(name), fmt.Sprintf("-o %d -g %d", os.Getuid(), serviceGroup())
	b.text = strings.NewReplacer("/etc/cleat", root+"/etc", "/var/lib/cleat", root+"/lib", "-o root -g cleat", owner,
		"0.0.0.0", onLoopback(name+".example.com")).Replace(b.text)
	b.text = fmt.Sprintf("(PATH=%s/bin:$PATH\n%s)", root, b.text)
	r.run(b)
}

func serviceGroup() int {
	if os.Getuid() == 0 {
		return 65534
	}
	return os.Getgid()
}

// machine installs the package on first use, and returns the machine's root.
func (r *reader) machine(name string) string {
	if root, ok := r.machines[name]; ok {
		return root
	}
	must := func(err error) {
		r.t.Helper()
		if err != nil {
			r.t.Fatal(err)
		}
	}
	root, err := os.MkdirTemp("", "cleat-"+name) // The parent of t.TempDir is closed to other users.
	must(err)
	r.machines[name] = root
	r.t.Cleanup(func() {
		if text, err := os.ReadFile(root + "/pid"); err == nil {
			if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		if log, _ := os.ReadFile(root + "/journal"); r.t.Failed() {
			r.t.Logf("journal of %s:\n%s", name, log)
		}
		_ = os.RemoveAll(root)
	})
	must(os.Chmod(root, 0o755))
	for _, dir := range []string{"bin", "etc", "lib"} {
		must(os.Mkdir(filepath.Join(root, dir), 0o755))
	}
	asService := ""
	if os.Getuid() == 0 {
		asService = "setpriv --reuid 65534 --regid 65534 --clear-groups"
		must(os.Chown(root+"/lib", 65534, 65534))
	}
	exe, err := process.Build()
	must(err)
	program, err := os.ReadFile(exe)
	must(err)
	unit, err := os.ReadFile("../../release/files/cleat.service")
	must(err)
	start := string(regexp.MustCompile(`(?m)^ExecStart=(.*)$`).FindSubmatch(unit)[1])
	start = strings.NewReplacer("/usr/bin", root+"/bin", "/etc/cleat", root+"/etc").Replace(start)

	for command, text := range map[string]string{
		"cleat":    string(program),
		"hostname": fmt.Sprintf("#!/bin/sh\nif [ $1 = -s ]; then echo %s; else echo %s; fi\n", name, onLoopback(name+".example.com")),
		"sudo":     fmt.Sprintf("#!/bin/sh\nif [ $1 = -u ]; then shift 2; cd /; exec %s \"$@\"; fi\nexec \"$@\"\n", asService),
		"systemctl": fmt.Sprintf(`#!/bin/sh
case $1 in
stop) pid=$(cat %[1]s/pid); rm %[1]s/pid; kill $pid; while grep -qs '^State:.[^Z]' /proc/$pid/status; do sleep 0.1; done ;;
reload) kill -HUP $(cat %[1]s/pid) ;;
*) cd /; env -i %[2]s %[3]s >>%[1]s/journal 2>&1 </dev/null & echo $! >%[1]s/pid ;;
esac
`, root, asService, start),
	} {
		syscall.ForkLock.RLock() // A child that inherited the open file would make it busy.
		err := os.WriteFile(filepath.Join(root, "bin", command), []byte(text), 0o755)
		syscall.ForkLock.RUnlock()
		must(err)
	}
	return root
}
