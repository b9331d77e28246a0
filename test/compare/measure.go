package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/test/load"
	"github.com/cleatkv/cleat/test/process"
)

const (
	bucket  = "compare"
	hotKeys = 1000 // the keys that clients put and get
	warm    = 4    // each turn starts with an unmeasured warm-up of this fraction of its length
)

// The columns of the tables.
const (
	perSecond = "per second"
	cpuEach   = "server CPU, µs"
	memory    = "memory, MiB"
	restarted = "memory after the restart, MiB"
	restart   = "SIGKILL to first get, s"
)

var percentiles = []struct {
	name     string
	permille int
}{{"p50, ms", 500}, {"p99, ms", 990}, {"p99.9, ms", 999}}

// contender is one system under measurement.
type contender struct {
	name    string // in the tables
	command func() ([]string, error)
	config  string

	servers []*process.Server
}

func contenders() []*contender {
	return []*contender{
		{name: "cleat", command: process.Command},
		{name: "nats-server, always", command: process.Reference, config: process.SyncAlways},
		{name: "nats-server, default", command: process.Reference},
	}
}

func (c *contender) start(below string, servers int) error {
	command, err := c.command()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(below, "servers")
	if err != nil {
		return err
	}
	if servers > 1 {
		c.servers, err = process.OpenCluster(dir, servers, c.config, command)
		return err
	}
	s, err := process.OpenCommand(dir, c.config, command)
	if err == nil {
		c.servers = []*process.Server{s}
	}
	return err
}

func (c *contender) stop() {
	for _, s := range c.servers {
		_ = s.Close() // The server is killed, so its error is irrelevant.
	}
	c.servers = nil
}

// cpu returns the total CPU time of the system's servers so far.
func (c *contender) cpu() (total time.Duration) {
	for _, s := range c.servers {
		total += process.CPU(s.Pid())
	}
	return total
}

// temporary returns a directory for the servers' files, and a function that removes it.
func temporary(run sizes) (dir string, remove func(), err error) {
	dir, err = os.MkdirTemp(run.dir, "compare")
	return dir, func() { _ = os.RemoveAll(dir) }, err // A leftover temporary directory is harmless.
}

// result holds the measurements of one system.
type result struct {
	took    []time.Duration // of each operation
	cpu     time.Duration
	seconds float64
}

// measureOperations measures puts and gets on a bucket that is replicated on all servers.
func measureOperations(run sizes, servers int) (tables []table, err error) {
	below, remove, err := temporary(run)
	if err != nil {
		return nil, err
	}
	defer remove()
	all := contenders()
	for _, c := range all {
		defer c.stop()
		if err := c.start(below, servers); err != nil {
			return nil, fmt.Errorf("%s: %w", c.name, err)
		}
		if _, err := (load.Bucket{Name: bucket, Replicas: servers}).Fill(c.servers[0].URL(), hotKeys, load.Key); err != nil {
			return nil, fmt.Errorf("%s: %w", c.name, err)
		}
	}
	for _, o := range operations {
		t := table{name: fmt.Sprintf("%s-%d", o.name, servers), head: []string{"clients", "", perSecond}}
		for _, p := range percentiles {
			t.head = append(t.head, p.name)
		}
		t.head = append(t.head, cpuEach)
		for _, clients := range run.clients {
			progress("%s, %d clients, %d servers", o.name, clients, servers)
			results := make([]result, len(all))
			for turn := range run.turns {
				for i := range all {
					i = (i + turn) % len(all)
					if err := all[i].turnAgain(o, clients, turn, run.turn, &results[i]); err != nil {
						return nil, fmt.Errorf("%s: %s, %d clients, %d servers: %w", all[i].name, o.name, clients, servers, err)
					}
				}
			}
			for i, r := range results {
				t.add(r.row(clients, all[i].name)...)
			}
		}
		tables = append(tables, t)
	}
	return tables, nil
}

// turnAgain repeats a failed turn once, so that a single lost reply does not abort the whole run.
func (c *contender) turnAgain(o operation, clients, turn int, during time.Duration, r *result) error {
	err := c.turn(o, clients, turn, during, r)
	if err == nil {
		return nil
	}
	progress("%s: %v; once more", c.name, err)
	return c.turn(o, clients, turn, during, r)
}

// turn runs an operation on the given number of clients for a fixed time. The clients are spread over the servers. Each
// turn starts with another server, because clients on the leader are faster than the others.
func (c *contender) turn(o operation, clients, turn int, during time.Duration, r *result) error {
	all := make([]*client, clients)
	for i := range all {
		var err error
		if all[i], err = dial(c.servers[(i+turn)%len(c.servers)].Addr, i); err != nil {
			return err
		}
		defer all[i].conn.Close()
	}
	from := time.Now().Add(during / warm)
	until := from.Add(during)
	took, errs := make([][]time.Duration, clients), make([]error, clients)
	var wg sync.WaitGroup
	for i, one := range all {
		wg.Go(func() { took[i], errs[i] = one.run(o, from, until) })
	}
	time.Sleep(time.Until(from))
	before, began := c.cpu(), time.Now()
	time.Sleep(time.Until(until))
	cpu, seconds := c.cpu()-before, time.Since(began).Seconds()
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	r.cpu, r.seconds, r.took = r.cpu+cpu, r.seconds+seconds, slices.Concat(append(took, r.took)...)
	return nil
}

func (r *result) row(clients int, name string) []string {
	slices.Sort(r.took)
	n := float64(len(r.took))
	if n == 0 {
		return slices.Concat([]string{strconv.Itoa(clients), name}, slices.Repeat([]string{number(0)}, 2+len(percentiles)))
	}
	row := []string{strconv.Itoa(clients), name, number(n / r.seconds)}
	for _, p := range percentiles {
		row = append(row, number(1e3*load.Percentile(r.took, p.permille).Seconds()))
	}
	return append(row, number(1e6*r.cpu.Seconds()/n))
}

// measureKeys measures the memory of one server with many keys, and its restart time after a kill. nats-server runs
// only with its defaults: sync_interval does not change the files, and a million individually fsynced puts would take
// many minutes.
func measureKeys(run sizes) (table, error) {
	t := table{name: "keys", head: []string{"keys", "", memory, restart, restarted}}
	for _, keys := range run.keys {
		for _, c := range contenders() {
			if c.config != "" {
				continue
			}
			progress("%d keys, %s", keys, c.name)
			row, err := c.hold(run, keys)
			if err != nil {
				return t, fmt.Errorf("%s: %d keys: %w", c.name, keys, err)
			}
			t.add(append([]string{thousands(strconv.Itoa(keys)), c.name}, row...)...)
		}
	}
	return t, nil
}

// hold starts a separate server, loads the given number of keys and measures it.
func (c *contender) hold(run sizes, keys int) ([]string, error) {
	below, remove, err := temporary(run)
	if err != nil {
		return nil, err
	}
	defer remove()
	defer c.stop()
	if err := c.start(below, 1); err != nil {
		return nil, err
	}
	s, b := c.servers[0], load.Bucket{Name: bucket}
	if _, err := b.Fill(s.URL(), keys, load.Key); err != nil {
		return nil, err
	}
	mib := func() string {
		time.Sleep(run.settle)
		now, _ := process.RSS(s.Pid())
		return number(float64(now) / (1 << 20))
	}
	held := mib()
	took, err := b.Restart(s, load.Key(keys/2))
	if err != nil {
		return nil, err
	}
	return []string{held, number(took.Seconds()), mib()}, nil
}

// describe returns the date, hardware and parameters of this run.
func describe() string {
	command := "go run ./test/compare " + strings.Join(os.Args[1:], " ")
	version := "nats-server"
	if reference, err := process.Reference(); err == nil {
		out, _ := exec.Command(reference[0], "--version").Output() // On failure the version is omitted.
		version = strings.ReplaceAll(strings.TrimSpace(string(out)), ": v", " ")
	}
	text := fmt.Sprintf("%s, %s, %d cores, load %s before the run; %s. `%s`\n", time.Now().Format("2006-01-02"),
		processor(), runtime.NumCPU(), loadBefore, version, strings.TrimSpace(command))
	if busy, err := strconv.ParseFloat(loadBefore, 64); err == nil && busy > float64(runtime.NumCPU()) {
		text += "\n**The machine was busy with other work: all rates are too low, and all latencies too high.**\n"
	}
	return text
}

// loadBefore is the one-minute load average at the start of this program.
var loadBefore = firstWord("/proc/loadavg")

func firstWord(path string) string {
	text, err := os.ReadFile(path)
	if err != nil || len(text) == 0 {
		return "unknown"
	}
	return strings.Fields(string(text))[0]
}

func processor() string {
	text, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(text)) {
		if name, value, _ := strings.Cut(line, ":"); strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}

func progress(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// summary compares the systems at the highest client count that does not exceed 64.
func summary(run sizes, all []table) table {
	clients := slices.Min(run.clients)
	for _, n := range run.clients {
		if n <= 64 {
			clients = max(clients, n)
		}
	}
	t := table{name: "summary", head: []string{fmt.Sprintf("with %d clients", clients)}}
	for _, c := range contenders() {
		t.head = append(t.head, c.name)
	}
	for _, side := range []struct{ title, table, column string }{
		{"puts a second, one server", "puts-1", perSecond},
		{"puts a second, three servers", "puts-3", perSecond},
		{"gets a second, one server", "gets-1", perSecond},
		{"gets a second, three servers", "gets-3", perSecond},
		{"CPU of three servers for a put, µs", "puts-3", cpuEach},
		{"CPU of three servers for a get, µs", "gets-3", cpuEach},
	} {
		from := all[slices.IndexFunc(all, func(t table) bool { return t.name == side.table })]
		row := []string{side.title}
		for _, cells := range from.rows { // Each system has one row for a number of clients, in the order of the heads.
			if cells[0] == strconv.Itoa(clients) {
				row = append(row, cells[slices.Index(from.head, side.column)])
			}
		}
		t.add(row...)
	}
	return t
}
