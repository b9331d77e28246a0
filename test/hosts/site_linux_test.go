package hosts

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	released = flag.String("released", "", "the binary of the last release")
	packages = flag.String("packages", "", "the absolute path of a directory that keeps the packages between runs; empty it when a binary changes")
	base     = flag.String("base", "../../bin/hosts/base-2", "the hosts' root file system, which is created if it is missing; a changed image needs a new name")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *packages == "" {
		dir, err := os.MkdirTemp("", "cleat-packages")
		if err != nil {
			panic(err)
		}
		defer os.RemoveAll(dir)
		*packages = dir
	}
	m.Run()
}

const patience = 10 * time.Minute

const currentVersion = "0.14.0"

// site is the workstation "ws" and the hosts. All of them mount /share, where the operator works in /share/ops.
type site struct {
	*testing.T
	dir, name string
	servers   []string
	version   string // of the package on a replaced host
	identical bool   // cleat has the same uid and gid on every host
}

func newSite(t *testing.T) *site {
	s := newSiteWithoutPackage(t)
	s.pack(current(t), currentVersion)
	return s
}

func newSiteWithoutPackage(t *testing.T) *site {
	effort.Long(t)
	s := &site{T: t, dir: t.TempDir(), name: fmt.Sprint("cleat-hosts-", os.Getpid()), servers: []string{"n1", "n2", "n3"}, version: currentVersion}
	root, err := filepath.Abs(*base)
	s.must(err)
	if _, err := os.Stat(root); err != nil {
		s.control("image")
		s.must(os.MkdirAll(filepath.Dir(root), 0o755))
		s.output(exec.Command("mv", filepath.Join(s.dir, "base"), root))
	}
	s.must(os.Symlink(root, filepath.Join(s.dir, "base")))
	t.Cleanup(func() {
		for _, host := range s.servers {
			if t.Failed() {
				log, _ := s.try(host, "journalctl --unit 'cleat*' --lines 30 --no-pager")
				t.Logf("%s:\n%s", host, log)
			}
		}
		s.control("down")
	})
	return s
}

// current returns the binary under test.
func current(t *testing.T) string {
	command, err := process.Command()
	if err != nil {
		t.Fatal(err)
	}
	return command[0]
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) output(cmd *exec.Cmd) string {
	s.Helper()
	out, err := process.Output(cmd)
	s.must(err)
	return out
}

func (s *site) shared(name string) string { return filepath.Join(s.dir, "share", name) }

// pack puts the release artifacts of a binary into /share/VERSION.
func (s *site) pack(binary, version string) {
	dir := filepath.Join(*packages, version)
	if _, err := os.Stat(filepath.Join(dir, "SHA256SUMS")); err != nil {
		s.output(exec.Command("go", "run", "-C", "../../release", ".", "-binary", binary, "-version", version, "-only", "linux-"+runtime.GOARCH, "-out", dir))
	}
	s.must(os.CopyFS(s.shared(version), os.DirFS(dir)))
}

func (s *site) script(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "testdata/hosts.sh", args...)
	cmd.Env, cmd.WaitDelay = append(os.Environ(), "HOSTS_DIR="+s.dir, "HOSTS_NAME="+s.name), time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", args, err, out)
	}
	return string(out), err
}

func (s *site) control(verb string, hosts ...string) {
	s.Helper()
	_, err := s.script(append([]string{verb}, hosts...)...)
	s.must(err)
}

// try runs commands as root on a host, or as the operator on the workstation.
func (s *site) try(host, commands string) (string, error) {
	if host == "ws" {
		return s.script("run", host, "runuser", "-u", "ops", "--", "sh", "-ec", "cd /share/ops; export NATS_CONTEXT=prod/contexts/app.json\n"+commands)
	}
	return s.script("run", host, "sh", "-ec", commands)
}

func (s *site) run(host, commands string) string {
	s.Helper()
	s.Logf("%s %s$ %s", time.Now().Format(time.TimeOnly), host, commands)
	out, err := s.try(host, commands)
	s.must(err)
	return out
}

func (s *site) await(host, commands string) {
	s.Helper()
	wait.Within(s, patience/3, commands, func() error {
		_, err := s.try(host, commands+" || { sleep 1; false; }")
		return err
	})
}

// refused requires the operator's commands to fail with a message.
func (s *site) refused(commands, message string) {
	s.Helper()
	s.Logf("%s ws$ ! %s", time.Now().Format(time.TimeOnly), commands)
	if out, err := s.try("ws", commands); err == nil || !strings.Contains(out, message) {
		s.Fatalf("%s: want a failure with %q, got %v\n%s", commands, message, err, out)
	}
}

func (s *site) awaitHealth() {
	s.Helper()
	s.await("ws", fmt.Sprint("cleat cluster check --servers ", len(s.servers), asAdmin))
}

// provision boots new hosts, and installs the package.
func (s *site) provision(version string, hosts ...string) {
	s.control("up", hosts...)
	for _, host := range hosts {
		prepare := "install -d -o ops /share/ops; groupadd --gid 60922 --users ops backups"
		if host != "ws" {
			prepare = ":"
			if !s.identical {
				prepare = fmt.Sprintf("printf 'SYS_UID_MAX 90%s\\nSYS_GID_MAX 90%[1]s\\n' >>/etc/login.defs", host[1:])
			}
		}
		s.control("run", host, "sh", "-ec", prepare+"; apt-get install -y /share/"+version+"/*.deb")
	}
}

// commandBlock also matches "shell" blocks, which test/guide does not run.
var commandBlock = regexp.MustCompile("(?ms)^```sh(?:ell)?\n(.*?)^```$")

// section returns the text under a heading of the manual.
func (s *site) section(page, heading string) string {
	text, err := os.ReadFile("../../docs/" + page)
	s.must(err)
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	return section
}

// follow runs the commands of a section of the guide. A shared directory replaces S3.
func (s *site) follow(heading string) {
	s.Helper()
	blocks := commandBlock.FindAllStringSubmatch(s.section("production.md", heading), -1)
	if len(blocks) == 0 {
		s.Fatalf("the guide has no commands under %q", heading)
	}
	for _, block := range blocks {
		s.run("ws", strings.ReplaceAll(block[1], "s3://backups/prod", "/share/backups"))
	}
}

// reboot restarts the servers' hosts in turn. Both services must come back by themselves.
func (s *site) reboot() {
	s.Helper()
	for _, host := range s.servers {
		s.control("reboot", host)
		s.await(host, "systemctl is-active cleat && systemctl is-active cleat-backup")
		s.awaitHealth()
	}
}
