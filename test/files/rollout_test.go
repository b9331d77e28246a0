//go:build linux

package files

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// TestRolloutRecipe runs the manual's recipe through a rejected file, its rollback, and a host that is down.
func TestRolloutRecipe(t *testing.T) {
	t.Parallel()
	s := process.New(t, `authorization { users: [{user: ci, password: pw},
		{user: host, password: pw, kv: [{bucket: fleet, allow: [read]}, {bucket: rollout, allow: [write]}]}] }`)
	h := host{t, s.Dir}
	page, err := os.ReadFile("../../docs/files.md")
	h.check(err)
	block := func(opening string) string {
		return string(regexp.MustCompile("(?s)```" + opening + "\n(.*?)```").FindSubmatch(page)[1])
	}
	command, err := process.Command()
	h.check(err)
	bin := t.TempDir()
	h.check(os.Symlink(command[0], filepath.Join(bin, "cleat")))
	shell := func(user, script string) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = h.dir
		cmd.Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "XDG_CONFIG_HOME=" + bin,
			"NATS_URL=" + s.URL(), "NATS_USER=" + user, "NATS_PASSWORD=pw", "NATS_TIMEOUT=20s"}
		return cmd
	}
	expect := func(change, file, want string, done bool) {
		t.Helper()
		h.run(shell("ci", change))
		wait.For(t, want, func() error {
			if out, err := shell("ci", "sh rollout.sh "+file+" web1 web2").Output(); string(out) != want || done != (err == nil) {
				return fmt.Errorf("the script printed %q (%v)", out, err)
			}
			return nil
		})
	}
	start := func(name string) {
		recipe := strings.NewReplacer("web1", name, "web.conf", name+".conf").Replace(block("sh & written to web.conf"))
		process.Background(t, shell("host", "exec env "+recipe))
	}
	h.write("rollout.sh", block("conf rollout.sh"))
	h.write("good", "workers 4;")
	h.write("bad", "workers")
	h.run(shell("ci", "cleat kv add fleet --retain 7d; cleat kv add rollout"))
	start("web1")
	expect("cleat kv put fleet files.nginx --file good", "good", "web1: loaded\nweb2: not reported\n", false)
	start("web2")
	expect("cleat kv put fleet files.nginx --file bad", "bad", "web1: check failed\nweb2: check failed\n", false)
	expect("cleat kv rollback fleet files.nginx --to 1 --force", "good", "web1: loaded\nweb2: loaded\n", true)
}
