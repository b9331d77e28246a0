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

// A page that uses ssh gets simulated hosts with the package installed. Each host is a loopback address and a directory
// that stands for its root. The scripts in testdata/host replace ssh, sudo and systemctl, and a directory replaces S3.
// test/hosts runs the same page with the real programs.

var machineName = regexp.MustCompile(`n([1-9])\.example\.com`)

func usesHosts(b block) bool {
	return strings.Contains(b.text, "ssh ") || strings.Contains(b.text, "apply.sh")
}

// onLoopback replaces the names of hosts by their addresses.
func (r *reader) onLoopback(text string) string {
	if r.hosts != "" {
		text = strings.NewReplacer("s3://backups/prod", r.hosts+"/backups", " n4 ", " 127-0-1-4 ").Replace(text)
	}
	return machineName.ReplaceAllString(text, "127.0.1.$1")
}

// installHosts prepares the simulated hosts. Their services run as an unprivileged user, if the test may become one.
func (r *reader) installHosts() {
	if runtime.GOOS != "linux" {
		r.t.Skip("the production guide needs Linux, for systemd's paths and several loopback addresses")
	}
	must := func(err error) {
		r.t.Helper()
		if err != nil {
			r.t.Fatal(err)
		}
	}
	var err error
	r.hosts, err = os.MkdirTemp("", "cleat-hosts") // The parent of t.TempDir is closed to other users.
	must(err)
	r.t.Cleanup(r.removeHosts)
	must(os.Chmod(r.hosts, 0o755))
	exe, err := process.Build()
	must(err)
	program, err := os.ReadFile(exe)
	must(err)

	syscall.ForkLock.RLock() // A child that inherited an open file would make it busy.
	defer syscall.ForkLock.RUnlock()
	must(os.CopyFS(r.bin, os.DirFS("testdata/host")))
	must(os.CopyFS(r.hosts+"/package", os.DirFS("../../release/files")))
	must(os.WriteFile(r.hosts+"/package/cleat", program, 0o755))
	uid, gid := os.Getuid(), os.Getgid()
	if uid == 0 {
		uid, gid = 65534, 65534
	}
	r.env = append(r.env, "NATS_URL=", "HOSTS="+r.hosts, fmt.Sprint("SERVICE_UID=", uid), fmt.Sprint("SERVICE_GID=", gid))
}

func (r *reader) removeHosts() {
	pids, _ := filepath.Glob(r.hosts + "/*/*.pid")
	for _, file := range pids {
		text, _ := os.ReadFile(file)
		if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
			syscall.Kill(-pid, syscall.SIGKILL)
		}
	}
	logs, _ := filepath.Glob(r.hosts + "/*/*.log")
	for _, file := range logs {
		if log, _ := os.ReadFile(file); r.t.Failed() {
			r.t.Logf("%s:\n%s", file, log)
		}
	}
	os.RemoveAll(r.hosts)
}
