//go:build linux

package files

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

func TestExportThroughLostAccessAndANewPassword(t *testing.T) {
	t.Parallel()
	users := func(password, keys string) string {
		return fmt.Sprintf(`authorization { users: [{user: admin, password: pw},
			{user: host, password: %q, kv: [{bucket: B, keys: %q, allow: [read]}]}] }`, password, keys)
	}
	current := users("one", ">")
	s := process.New(t, current)
	h := host{t, s.Dir}
	reload := func(next string) {
		h.write("server.conf", strings.Replace(h.read("server.conf"), current, next, 1))
		h.check(s.Signal(syscall.SIGHUP))
		current = next
	}
	command, err := process.Command()
	h.check(err)
	cleat := func(user, password string, args ...string) *exec.Cmd {
		cmd := exec.Command(command[0], append(args, "--no-context", "--timeout", "20s", "-s", s.URL(), "--user", user, "--password", password)...)
		cmd.Dir = h.dir
		return cmd
	}
	deploy := func(version string) {
		h.write("in.yaml", fmt.Sprintf("user: %s\npassword: %[1]s\n", version))
		h.run(cleat("admin", "pw", "kv", "import", "B", "in.yaml", "--force"))
	}
	h.run(cleat("admin", "pw", "kv", "add", "B"))
	deploy("v1")
	h.write("password", "one")
	watch := func() *process.Program {
		return process.Background(t, cleat("host", "file://"+filepath.Join(h.dir, "password"),
			"kv", "export", "B", "--file", "out.yaml", "--watch", "--debounce", "0s", "--check", `cat "$CLEAT_FILE" >>seen`))
	}
	export := watch()
	h.await("out.yaml", "v1")

	reload(users("one", "user"))
	s.AwaitLog(t, "Reloaded")
	deploy("v2")
	export.AwaitLog(t, "may no longer read key password")
	export.Kill()
	export = watch()
	export.AwaitLog(t, "may no longer read key password")
	reload(users("one", ">"))
	h.await("out.yaml", "v2")

	reload(strings.Replace(current, "bucket: B", "bucket: other", 1))
	export.AwaitLog(t, "permission")
	if strings.Contains(export.Log(), "Consumer Deleted") {
		t.Errorf("the export blames its consumer for a lost grant:\n%s", export.Log())
	}

	reload(users("two", ">"))
	export.AwaitLog(t, "refused the login, will retry")
	deploy("v3")
	h.write("password", "two")
	h.await("out.yaml", "v3")
	if want := "password: v1\nuser: v1\npassword: v2\nuser: v2\npassword: v3\nuser: v3\n"; h.read("seen") != want {
		t.Errorf("the versions of the file were\n%s", h.read("seen"))
	}
}

// A file with variable names does not reveal its keys, and a copy of it has no record of them either.
func TestRestartedWatchKeepsHiddenVariables(t *testing.T) {
	t.Parallel()
	const narrow = `keys: "db.>"`
	s := process.New(t, `authorization { users: [{user: admin, password: pw},
		{user: host, password: pw, kv: [{bucket: B, `+narrow+`, allow: [read]}]}] }`)
	h := host{t, s.Dir}
	command, err := process.Command()
	h.check(err)
	cleat := func(user, args string) *exec.Cmd {
		cmd := exec.Command(command[0], strings.Fields(args+" --no-context --timeout 20s --password pw --user "+user+" -s "+s.URL())...)
		cmd.Dir = h.dir
		return cmd
	}
	for _, args := range []string{"add B", "put B db.host v1", "put B tls.mode required", "export B --env-names --file own.env", "put B db.host v2"} {
		h.run(cleat("admin", "kv "+args))
	}
	h.write("copy.env", h.read("own.env"))
	files := []string{"own.env", "copy.env"}
	for _, file := range files {
		watch := process.Background(t, cleat("host", "kv export B --env-names --watch --file "+file))
		watch.AwaitLog(t, "keeping "+file+" unchanged")
	}
	h.write("server.conf", strings.Replace(h.read("server.conf"), narrow, `keys: ">"`, 1))
	h.check(s.Signal(syscall.SIGHUP))
	for _, file := range files {
		h.await(file, "v2")
		if !strings.Contains(h.read(file), "required") {
			t.Errorf("%s has\n%s", file, h.read(file))
		}
	}
}
