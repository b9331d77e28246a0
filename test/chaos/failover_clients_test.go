//go:build linux

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/test/process"
)

// fromManual returns the first group of a regular expression's first match in the manual.
func fromManual(t *testing.T, pattern string) string {
	pages, err := filepath.Glob("../../docs/*.md")
	must(t, err)
	re := regexp.MustCompile(pattern)
	for _, page := range pages {
		text, err := os.ReadFile(page)
		must(t, err)
		if match := re.FindSubmatch(text); match != nil {
			return string(match[1])
		}
	}
	t.Fatalf("nothing in the manual matches %s", pattern)
	return ""
}

// fromExamples returns the source of a program in examples/.
func fromExamples(t *testing.T, path string) string {
	source, err := os.ReadFile("../../examples/" + path)
	must(t, err)
	return string(source)
}

// buildPrograms returns a directory with the manual's programs and the commands that they call.
func buildPrograms(t *testing.T) string {
	dir := t.TempDir()
	write := func(name, text string) { must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700)) }
	for name, source := range map[string]string{
		"hello":  fromManual(t, "(?s)```go hello\\.go\n(.*?)```"),
		"watch":  fromExamples(t, "watch/main.go"),
		"member": fromExamples(t, "discovery/main.go"),
		"config": fromExamples(t, "config/main.go"),
		"leader": fromExamples(t, "election/main.go"),
	} {
		write(name+".go", source)
		path := filepath.Join(dir, name)
		if out, err := exec.Command("go", "build", "-o", path, path+".go").CombinedOutput(); err != nil {
			t.Fatalf("%s.go: %v\n%s", name, err, out)
		}
	}
	hello := fromManual(t, "(?s)```js hello\\.mjs\n(.*?)```")
	hello = strings.Replace(hello, "{ servers }", "{ servers, "+fromManual(t, `(?m)^  (maxReconnectAttempts: .*),$`)+" }", 1)
	// The manual has no JavaScript watcher, so this one takes the connection of hello.mjs.
	const watch = `for await (const e of await (await new Kvm(nc).open("fleet")).watch({ key: "web.>" })) console.log(e.string());`
	connect, _, _ := strings.Cut(hello, "const kv")
	imports, _, _ := strings.Cut(hello, "const ")
	write("watch.mjs", connect+watch)
	write("default.mjs", imports+`const nc = await connect({ servers: process.env.NATS_URL.split(",") });`+watch)
	// The statements of hello.mjs repeat in one process, so that the time to start Node.js is not measured.
	body := strings.Replace(strings.TrimPrefix(hello, imports), "const nc", "nc", 1)
	write("hello.mjs", imports+`for (let nc; ; await new Promise((resume) => setTimeout(resume, 1000))) {
		const began = Date.now();
		try { `+body+` console.log("began", began); } catch { await nc?.close(); }
	}`)
	write("systemctl", "#!/bin/sh\ncat web.json\n")
	root, err := process.Root()
	must(t, err)
	must(t, os.Symlink(filepath.Join(root, "compat/js/node_modules"), filepath.Join(dir, "node_modules")))
	command, err := process.Command()
	must(t, err)
	must(t, os.Symlink(command[0], filepath.Join(dir, "cleat")))
	return dir
}

// startClients starts one client of each kind. None of the long-running ones is ever restarted.
func (s *site) startClients() {
	s.start("watch.go", "watch", printed)
	s.start("config.go", "config", printed)
	s.start("watch.mjs", "node "+s.programs+"/watch.mjs", printed)
	s.start("reload", fromManual(s.t, `(cleat kv export .*systemctl reload web.*)`), printed)
	s.start("leader.go", "leader one", func(_ string, c *change) bool { return c.written("jobs", "runs").After(c.at) })
	s.start("member.go", "member", nil) // See memberAbsence.
	s.startRequester("requests", nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.PingInterval(time.Second))
	s.startTransfers()

	// One-shot programs run again until they succeed.
	s.start("hello.mjs", "node "+s.programs+"/hello.mjs", func(output string, c *change) bool {
		var began int64
		_, err := fmt.Sscanf(output[max(0, strings.LastIndex(output, "began")):], "began %d", &began)
		return err == nil && began > c.at.UnixMilli()
	})
	s.connections--
	for name, line := range map[string]string{"hello.go": "hello", "kv put": "cleat kv put fleet other 1"} {
		s.probes[name] = func(*change) bool { return s.command(line).Run() == nil }
	}
}

func printed(output string, c *change) bool { return strings.Contains(output, c.value) }

func (s *site) command(line string) *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), "sh", "-c", "exec "+line)
	cmd.Env = append(os.Environ(), "NATS_URL="+s.url, "XDG_CONFIG_HOME="+s.programs, "PATH="+s.programs+":"+os.Getenv("PATH"))
	return cmd
}

// start runs a program until the test ends. works may be nil.
func (s *site) start(name, line string, works func(output string, c *change) bool) {
	cmd := s.command(line)
	cmd.Dir = s.t.TempDir()
	log, err := os.Create(filepath.Join(cmd.Dir, "output"))
	must(s.t, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	must(s.t, cmd.Start())
	output := func() string {
		text, _ := os.ReadFile(log.Name())
		return string(text)
	}
	s.t.Cleanup(func() {
		if err := cmd.Wait(); s.t.Failed() {
			text := output()
			s.t.Logf("%s (%v) printed:\n%s", name, err, text[max(0, len(text)-1000):])
		}
	})
	s.connections++
	if works != nil {
		s.probes[name] = func(c *change) bool { return works(output(), c) }
	}
}

func (s *site) connect(options ...nats.Option) jetstream.JetStream {
	nc, err := nats.Connect(s.url, options...)
	must(s.t, err)
	s.t.Cleanup(nc.Close)
	s.connections++
	js, err := jetstream.New(nc)
	must(s.t, err)
	return js
}

// repeat calls an operation until the test ends. Its probe waits for a successful call that began after the change.
func (s *site) repeat(name string, operation func(context.Context) error) {
	var succeeded atomic.Int64
	var running sync.WaitGroup
	running.Go(func() {
		for ctx := s.t.Context(); loop.Sleep(ctx, 200*time.Millisecond); {
			if began := time.Now(); operation(ctx) == nil {
				succeeded.Store(began.UnixNano())
			}
		}
	})
	s.t.Cleanup(running.Wait)
	s.probes[name] = func(c *change) bool { return succeeded.Load() > c.at.UnixNano() }
}

// startRequester starts a nats.go client that only puts and gets.
func (s *site) startRequester(name string, options ...nats.Option) {
	kv, err := s.connect(options...).KeyValue(s.t.Context(), "colors")
	must(s.t, err)
	s.repeat(name, func(ctx context.Context) error {
		_, err := kv.Put(ctx, "requests", nil)
		if err == nil {
			_, err = kv.Get(ctx, "requests")
		}
		return err
	})
}

// startTransfers starts two clients that move amounts between three keys, which must always add up to zero. Each also
// counts its transfers in a key, which reveals a commit that was lost, repeated, or applied despite a definite error.
func (s *site) startTransfers() {
	for _, name := range []string{"transfers1", "transfers2"} {
		b, err := cleatkv.Open(s.t.Context(), s.connect(cleatkv.Failover()), "bank")
		must(s.t, err)
		var committed, unknown int64
		s.t.Cleanup(func() { s.t.Logf("%s: %d committed, %d with an unknown outcome", name, committed, unknown) })
		var counted, undecided int64 // as of the last commit, and since then
		s.repeat(name, func(ctx context.Context) error {
			var sum, count int64
			err := b.Update(ctx, func(tx *cleatkv.Tx) (err error) {
				x, y := rand.Int64N(100), rand.Int64N(100)
				sum = 0
				for i, amount := range []int64{x, -y, y - x} {
					balance, err := tx.Add(fmt.Sprint("account", i), amount)
					if err != nil {
						return err
					}
					sum += balance
				}
				count, err = tx.Add(name, 1)
				return err
			})
			if errors.Is(err, cleatkv.ErrUnknownOutcome) {
				unknown, undecided = unknown+1, undecided+1
			} else if err == nil {
				if sum != 0 || count <= counted || count > counted+1+undecided {
					s.t.Errorf("%s: the sum is %d, and the count went from %d to %d with %d unknown outcomes", name, sum, counted, count, undecided)
				}
				committed, counted, undecided = committed+1, count, 0
			}
			return err
		})
	}
}
