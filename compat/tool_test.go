package compat

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

// sameForAll matches the output that differs between equivalent servers: times, durations, generated names, rates, ids
// and version details.
var sameForAll = regexp.MustCompile(`\d{4}-\d\d-\d\d[T ][\d:.]+(Z| ?[+-][\d:]+)?( UTC)?` + // a time
	`|\b\d{2}:\d{2}:\d{2}(\.\d+)?` + `|\b[\d.]+(µs|ns|ms|s|m)\b` + `|[\d.,]+ (Ki?B|MiB|B)/s` +
	`|\b[A-Za-z0-9]{20,56}\b` + `|(cid|Client ID): ?\d+` + `|version:"[^"]+"` + `|hosted at level \d|Host Version: \S+`)

// The nats tool prints the same output and exits with the same status for this server as for nats-server.
func TestTool(t *testing.T) {
	if len(fleet) > 1 {
		t.Skip("this test starts its own servers and has run before")
	}
	tool, err := process.Tool()
	must(t, err)
	command := []string{reference(t)}
	ours, err := process.OpenCommand(t.TempDir(), `mappings { "old.*": "s.$1" }`, nil)
	must(t, err)
	t.Cleanup(func() { ours.Close() })
	theirs, err := process.OpenCommand(t.TempDir(), `mappings { "old.*": "s.$1" }`, command)
	must(t, err)
	t.Cleanup(func() { theirs.Close() })
	home := t.TempDir() // Ignore the developer's own contexts.
	run := func(s *process.Server, line string) string {
		ctx, cancel := context.WithTimeout(context.Background(), 2*wait)
		defer cancel()
		cmd := exec.CommandContext(ctx, tool, append([]string{"-s", s.URL()}, strings.Fields(line)...)...)
		cmd.Env = append(os.Environ(), "HOME="+home, "XDG_CONFIG_HOME="+home, "NO_COLOR=1", "TERM=dumb")
		out, err := cmd.CombinedOutput()
		text := strings.ReplaceAll(string(out), strings.TrimPrefix(s.URL(), "nats://"), "ADDRESS")
		text = strings.Join(strings.Fields(sameForAll.ReplaceAllString(text, "X")), " ")
		if err != nil {
			text += " | " + err.Error()
		}
		return text
	}
	for line := range strings.Lines(toolCommands) {
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		reference := make(chan string)
		go func() { reference <- run(theirs, line) }()
		if got, want := run(ours, line), <-reference; got != want {
			t.Errorf("nats %s\n got %s\nwant %s", line, got, want)
		}
	}
}

const toolCommands = `
	stream add S --subjects s.> --defaults
	stream add S --subjects s.> --defaults
	stream info none
	stream ls
	pub s.a hello --jetstream
	pub old.b hello --jetstream
	stream get S 2
	stream get S 9
	stream report
	trace s.a x
	trace old.a x
	trace nobody x
	consumer add S c --pull --defaults
	consumer info S c
	consumer next S c --ack
	consumer pause S c 1h -f
	consumer resume S c -f
	consumer ls S
	consumer report S
	consumer edit S c --description changed -f
	consumer reset S c -f
	consumer state S c
	consumer rm S c -f
	consumer rm S c -f
	consumer add S p --pull --pinned-groups a --pinned-ttl 1m --defaults
	consumer unpin S p a -f
	consumer add S q --pull --prioritized-groups a --sample 50 --defaults
	consumer find S --pull
	stream add C --subjects c.> --allow-counter --defaults
	counter incr c.x 5
	counter get c.x
	counter ls C
	stream add D --subjects d.> --allow-schedules --defaults
	pub d.a x --schedule-at 2097-01-01T00:00:00Z --schedule-dest d.b
	pub d.b x --schedule-every 1h --schedule-dest d.c
	pub d.c x --schedule-cron @daily --schedule-dest d.a --schedule-ttl 1m
	pub s.a x --schedule-every 1h --schedule-dest s.b
	stream edit D --no-allow-schedules -f
	stream add B --subjects b.> --allow-batch --defaults
	stream add F --subjects f.> --allow-fast --defaults
	stream add P --subjects p.> --persist-mode async --defaults
	stream add T --subjects t.> --allow-msg-ttl --subject-del-markers-ttl 1m --defaults
	pub b.a x --count 3 --atomic
	pub s.a x --count 3 --atomic
	kv add b
	kv put b k v
	kv get b k
	kv get b none
	kv history b k
	kv rm b k -f
	stream rmm S 1 -f
	stream purge S -f
	stream rm S -f
	stream rm S -f
	server check stream --stream none
	server check kv --bucket b
`
