//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// packageStep is one run of a program in the directory packages. Its arguments are the URL, the bucket, the step's name and the
// seconds, and it prints its packageFigures. A step that needs Redis finds it in REDIS_URL.
type packageStep struct {
	name, program string
	redis         bool
	rows          []packageRow
}

type packageRow struct {
	title  string
	metric metric
}

// packageFigures is the JSON that a program prints. CPU times are the microseconds of its process for one operation.
type packageFigures struct {
	Speedup, Revisions      float64
	CPU, RivalCPU           float64
	Requests, RivalRequests float64
}

// packageLanguage is a language whose package is compared with its official client, and with those of Redis.
type packageLanguage struct {
	title, interpreter string
	steps              []packageStep
}

var packageLanguages = []packageLanguage{
	{"Python", "bin/venv/bin/python3", slices.Concat(officialSteps("main.py"), pythonSteps())},
	{"JavaScript", "node", append(officialSteps("main.mjs"),
		adapterStep("keyv", "adapters.mjs", "a cache hit in Keyv"),
		adapterStep("express-session", "adapters.mjs", "a session's renewal in express-session"),
		adapterStep("express-rate-limit", "adapters.mjs", "a check of express-rate-limit"))},
}

func officialSteps(program string) []packageStep {
	return []packageStep{
		{"get", program, false, []packageRow{{"gets, times the official client's speed", speedup}}},
		{"put", program, false, []packageRow{{"puts, times its speed", speedup}}},
		{"view", program, false, []packageRow{{"load of a view, times the speed of its watch", speedup}}},
		{"session", program, false, []packageRow{{"requests for 50 touches of a session at once", requests}, {"revisions that they store", revisions}}},
	}
}

func pythonSteps() (steps []packageStep) {
	const program = "redis_clients.py"
	for _, verb := range []string{"get", "put"} {
		ratio := func(rival string) []packageRow {
			return []packageRow{{"CPU for a " + verb + ", as a ratio to " + rival, clientCPURatio}}
		}
		steps = append(steps,
			packageStep{"cpu-" + verb, "main.py", false, ratio("nats-py")},
			packageStep{"async-" + verb + "-1", program, true, ratio("redis.asyncio")},
			packageStep{"async-" + verb + "-50", program, true, ratio("redis.asyncio, with 50 tasks")},
			packageStep{"sync-" + verb, program, true, ratio("redis-py with hiredis, without asyncio")})
	}
	return append(steps,
		adapterStep("django-get", program, "a cache hit in Django"),
		adapterStep("django-touch", program, "a session's renewal with Django's touch"),
		adapterStep("limits", program, "a check of limits"))
}

// adapterStep compares an operation of a framework's adapter with that of its adapter for Redis.
func adapterStep(name, program, operation string) packageStep {
	return packageStep{name, program, true, []packageRow{
		{operation + ", CPU in µs", clientCPU},
		{operation + ", CPU as a ratio to the Redis adapter", clientCPURatio},
		{operation + ", requests", requests},
		{operation + ", requests of the Redis adapter", rivalRequests},
	}}
}

// packagesWorkload needs "make deps".
func packagesWorkload() *workload {
	w := &workload{name: "packages", servers: 3, keys: keySpace, without: append([]kind{baseline}, peers...)}
	for _, l := range packageLanguages {
		for _, s := range l.steps {
			w.steps = append(w.steps, step{l.title + "-" + s.name, func(t *trial) (metrics, error) { return l.measure(t, s) }})
		}
	}
	return w
}

func packagesTable() table {
	t := table{name: "packages"}
	for _, l := range packageLanguages {
		for _, s := range l.steps {
			for _, r := range s.rows {
				t.rows = append(t.rows, newRow(l.title+": "+r.title, "packages/"+l.title+"-"+s.name, r.metric))
			}
		}
	}
	return t
}

func (l packageLanguage) measure(t *trial, s packageStep) (metrics, error) {
	dir, err := os.MkdirTemp(t.cluster.dir, "packages")
	if err == nil {
		err = installPackages(t.root, dir)
	}
	if err != nil {
		return nil, err
	}
	env := append(os.Environ(), "PYTHONPATH="+filepath.Join(t.root, "clients/python/src"))
	if s.redis {
		redis, address, err := startRedis(dir)
		if errors.Is(err, exec.ErrNotFound) {
			log.Printf("%s-%s is skipped, because redis-server is not installed", l.title, s.name)
			return metrics{}, nil
		}
		if err != nil {
			return nil, err
		}
		defer redis.Kill()
		env = append(env, "REDIS_URL=redis://"+address)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	interpreter := l.interpreter
	if filepath.Base(interpreter) != interpreter {
		interpreter = filepath.Join(t.root, interpreter)
	}
	cmd := exec.CommandContext(ctx, interpreter, filepath.Join(dir, s.program), t.cluster.clients[0], bucket, s.name, fmt.Sprint(t.length.Seconds()))
	cmd.Env = env
	out, err := process.Output(cmd)
	if err != nil {
		return nil, fmt.Errorf("run the %s program, which needs make deps: %w", l.title, err)
	}
	var f packageFigures
	err = json.Unmarshal([]byte(out), &f)
	m := metrics{speedup: f.Speedup, revisions: f.Revisions, clientCPU: f.CPU, requests: f.Requests, rivalRequests: f.RivalRequests}
	if f.RivalCPU > 0 {
		m[clientCPURatio] = f.CPU / f.RivalCPU
	}
	return m, err
}

// startRedis starts a server without persistence on loopback. Only its clients are measured.
func startRedis(dir string) (s server, address string, err error) {
	number, err := port.Take()
	if err != nil {
		return s, "", err
	}
	s, err = startServer([]string{"redis-server", "--bind", "127.0.0.1", "--port", fmt.Sprint(number), "--save", ""}, dir, filepath.Join(dir, "redis.log"), 0)
	if err != nil {
		return s, "", err
	}
	address = fmt.Sprint("127.0.0.1:", number)
	err = s.Poll(time.Minute, func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	if err != nil {
		s.Kill()
	}
	return s, address, err
}

// installPackages copies the programs to a directory in which Node.js finds their imports.
func installPackages(root, dir string) error {
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(root, "bench/packages"))); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, "node_modules/@cleatkv"), 0o700); err != nil {
		return err
	}
	links := map[string]string{"@cleatkv/client": "clients/js-client", "@nats-io": "compat/js/node_modules/@nats-io"}
	for _, name := range []string{"@keyv", "connect-redis", "express-rate-limit", "keyv", "rate-limit-redis", "redis"} {
		links[name] = "clients/js-client/node_modules/" + name
	}
	for link, target := range links {
		if err := os.Symlink(filepath.Join(root, target), filepath.Join(dir, "node_modules", link)); err != nil {
			return err
		}
	}
	return nil
}
