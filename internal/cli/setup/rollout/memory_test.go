package rollout

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// The servers are real, but ssh only records the restarts. The bucket is on the host that comes last.
func TestNoHostRestartsIfOneWouldEmptyABucket(t *testing.T) {
	c := process.Start(t, process.Options{Edit: func(_ *process.Server, text string) string {
		return strings.Replace(text, "min_replicas: 3", "min_replicas: 1", 1)
	}})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{"kv add cache --storage memory", "kv put cache k v"} {
		_, err := process.Output(c.Cleat(process.App, strings.Fields(line)...))
		must(err)
	}
	info, err := process.Output(c.Cleat(process.App, "kv", "info", "cache"))
	must(err)
	var hosts []string
	for _, s := range c.Servers {
		host := strings.ReplaceAll(s.Name, "-", ".")
		must(os.Mkdir(filepath.Join(c.Dir, host), 0o700))
		if strings.Contains(info, "Leader: "+s.Name) {
			hosts = append(hosts, host)
		} else {
			hosts = append([]string{host}, hosts...)
		}
	}
	command, err := process.Command()
	must(err)
	s := site{t, c.Dir}
	t.Setenv("SITE", s.root)
	t.Setenv("PATH", s.root+":"+os.Getenv("PATH"))
	s.write("ssh", fakeSSH)
	s.write("sudo", "#!/bin/sh\nexit 1")
	must(os.Symlink(command[0], s.path("cleat")))

	for _, accept := range []bool{false, true} {
		var log strings.Builder
		r := Rollout{Dir: s.path("prod"), Only: hosts, Restart: true, AcceptMemoryLoss: accept, Timeout: time.Minute, Out: &log, Log: &log}
		err := r.Run(t.Context())
		calls, _ := os.ReadFile(s.path("calls"))
		restarts, refused := strings.Count(string(calls), "--restart"), strings.Contains(fmt.Sprint(err), "cleat kv edit cache --replicas 3")
		if accept && (err != nil || restarts != 3) {
			t.Errorf("with the flag: %v after %d restarts\n%s", err, restarts, &log)
		}
		if !accept && (!refused || restarts > 0) {
			t.Errorf("without the flag: %v after %d restarts\n%s", err, restarts, &log)
		}
	}
}
