//go:build unix

package main_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

// The commands show and ask for real counts, although the server reports the requested one of a bucket that it has raised.
func TestCommandsWithRaisedBucket(t *testing.T) {
	t.Parallel()
	servers := process.Start(t, process.Options{Profile: process.Bare, DefaultReplicas: true}).Servers
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	user, dir := tool{t, exe, servers[0].URL()}, t.TempDir()
	replicas := func(through tool, want string, args ...string) {
		t.Helper()
		out, code := through.run(append(args, "-o", "json")...)
		if code != 0 || !strings.Contains(out, `"replicas": `+want) || strings.Contains(out, "cleat.replicas") {
			t.Fatalf("%v: exit code %d, want %s replicas:\n%s", args, code, want, out)
		}
	}
	replicas(user, "1", "kv", "add", "exact", "--replicas", "1")
	replicas(user, "3", "kv", "add", "raised")
	replicas(user, "3", "kv", "add", "raised", "--replicas", "3")
	user.expect(4, []string{"replicas is 3, but 1 was requested"}, "kv", "add", "raised", "--replicas", "1")
	replicas(user, "3", "kv", "edit", "raised", "--history", "5", "--metadata", "a=b")
	user.expect(0, nil, "kv", "put", "raised", "k", "v")
	user.expect(0, nil, "kv", "backup", "raised", filepath.Join(dir, "one"))
	user.expect(0, nil, "backup", "create", filepath.Join(dir, "all"))

	for _, restore := range [][]string{{"kv", "restore", filepath.Join(dir, "one")}, {"backup", "restore", filepath.Join(dir, "all"), "--bucket", "raised"}} {
		user.expect(0, nil, "kv", "del", "raised", "--force")
		for through, want := range map[tool]string{user: "3", {t, exe, process.New(t, "").URL()}: "1"} {
			through.expect(0, nil, restore...)
			replicas(through, want, "kv", "add", "raised", "--history", "5", "--metadata", "a=b")
			through.expect(0, []string{`"revision": 10`}, "kv", "put", "raised", "k", "w", "-o", "json")
		}
	}
	if out, _ := user.run("kv", "edit", "raised", "--replicas", "1", "--dry-run"); !strings.Contains(out, "num_replicas") || strings.Contains(out, "asked") {
		t.Errorf("the preview is %s", out)
	}
	replicas(user, "1", "kv", "edit", "raised", "--replicas", "1")
}
