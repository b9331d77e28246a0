//go:build linux

package clients

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

const (
	limited = "limited" // a user who may not use the keys below "secret."
	partial = "partial" // a user whom the first server does not know
)

// TestScenarios uses a cluster from "cleat init", with TLS and passwords.
func TestScenarios(t *testing.T) {
	commands := programs(t)
	c := process.Start(t, process.Options{Networked: true, Edit: func(s *process.Server, text string) string {
		grants := `kv: [{ bucket: "*", allow: [read, write] }, { bucket: "*", keys: "secret.>", deny: [read, write] }]`
		users := "{ user: " + limited + ", password: $HASH_app, " + grants + " }\n"
		if !strings.HasSuffix(s.Name, "-1") {
			users += "{ user: " + partial + `, password: $HASH_app, kv: [{ bucket: "*", allow: [read, write] }] }` + "\n"
		}
		return strings.Replace(text, "{ user: app,", users+"{ user: app,", 1)
	}})
	for _, scenario := range []struct {
		name string
		run  func(*world)
	}{
		{"denied-key", deniedKey}, {"view-model", viewModel}, {"recreated-bucket", recreatedBucket}, {"restore", restore},
		{"slow-link", slowLink}, {"kill", kill}, {"hang", hang}, {"partition", partition},
		{"planned-stop", plannedStop}, {"wrong-password", wrongPassword}, {"refusing-server", refusingServer}, {"fork", fork},
	} {
		t.Run(scenario.name, func(t *testing.T) { scenario.run(newWorld(t, c, commands, scenario.name)) })
	}
}

// TestLoadBalancer has the servers advertise addresses that never answer, as behind a firewall.
func TestLoadBalancer(t *testing.T) {
	commands := programs(t)
	c := process.Start(t, process.Options{Profile: process.Bare, Edit: func(_ *process.Server, text string) string {
		return fmt.Sprintf("%s\nclient_advertise: %q\n", text, listen(t).Addr())
	}})
	w, balancer := newWorld(t, c, commands, "balanced"), listen(t)
	first := w.leader()
	var backend atomic.Pointer[process.Server]
	backend.Store(c.Servers[first])
	go balance(balancer, &backend)
	w.start(process.App, func() string { return balancer.Addr().String() })
	w.survive(func() {
		must(t, c.Servers[first].Signal(syscall.SIGSTOP))
		backend.Store(c.Servers[(first+1)%3])
	}, func() { must(t, c.Servers[first].Signal(syscall.SIGCONT)) })
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	return l
}

func balance(l net.Listener, backend *atomic.Pointer[process.Server]) {
	relay := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
	}
	for {
		client, err := l.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", backend.Load().Addr)
		if err != nil {
			client.Close()
			continue
		}
		go relay(client, server)
		go relay(server, client)
	}
}

// survive injects a fault while the programs count. Each must continue before the repair, count each increment at most once, and
// keep its lock, its registration and its view.
func (w *world) survive(inject, repair func()) {
	w.commit(state{"data.a": "before", "data.b": "before"})
	w.commit(state{"session": "ada"})
	var injected atomic.Bool
	var counting atomic.Int32
	done := make(chan struct{})
	counts := map[string]*struct{ last, unknown int }{}
	for _, a := range w.apps {
		counts[a.name] = new(struct{ last, unknown int })
	}
	count := func(a *app) error {
		c := counts[a.name]
		for after, end := 0, time.Now().Add(2*time.Minute); after < 3; time.Sleep(20 * time.Millisecond) {
			late, r := injected.Load(), a.ask("incr", "count."+a.name)
			switch {
			case time.Now().After(end):
				return fmt.Errorf("it has not recovered: %v", r.err())
			case r.Code == "unknown":
				c.unknown++
			case r.Code != "":
				return r.err()
			case r.Number <= c.last || r.Number > c.last+1+c.unknown:
				return fmt.Errorf("the count went from %d to %d, after %d unknown outcomes", c.last, r.Number, c.unknown)
			default:
				if c.last == 0 {
					counting.Add(1)
				}
				c.last, c.unknown = r.Number, c.unknown-(r.Number-c.last-1)
				if late {
					after++
				}
			}
		}
		return errors.Join(a.expect(3, "get", "session"), a.expect(3, "touch", "session"))
	}
	errs := make([]error, len(w.apps))
	for i, a := range w.apps {
		go func() {
			errs[i] = count(a)
			counting.Add(1) // A program that fails early must not delay the fault forever.
			done <- struct{}{}
		}()
	}
	for int(counting.Load()) < len(w.apps) {
		time.Sleep(10 * time.Millisecond)
	}
	inject()
	injected.Store(true)
	for range w.apps {
		<-done
	}
	time.Sleep(effort.Pick(0, 10*time.Second)) // A lock that is not renewed ends meanwhile.
	repair()
	for i, err := range errs {
		if err != nil {
			w.t.Errorf("%s: %v", w.apps[i].name, err)
		}
	}
	w.commit(state{"data.a": "after", "data.b": ""})
	w.awaitViews()
	w.awaitMembers()
	w.requireLocks()
}

func kill(w *world) {
	leader := w.leader()
	w.startAt(leader)
	w.survive(w.Servers[leader].Kill, func() { must(w.t, w.Servers[leader].Launch()) })
}

// plannedStop stops the programs' server while each has ten writes in flight, a view and a lock. No write may fail.
func plannedStop(w *world) {
	server := w.leader()
	if *seed%2 == 0 {
		server = (server + 1) % len(w.Servers)
	}
	w.startAt(server)
	counts := func() state { return w.stored("flood.*") }
	progress := func(before state) error {
		return wait.Poll(wait.Timeout, wait.Holds(func() bool {
			now := counts()
			return !slices.ContainsFunc(w.apps, func(a *app) bool { return now["flood."+a.name] == before["flood."+a.name] })
		}))
	}
	w.each(func(a *app) error { return a.ask("flood", "flood."+a.name).err() })
	must(w.t, progress(nil))
	must(w.t, w.Servers[server].Stop())
	defer func() { must(w.t, w.Servers[server].Launch()) }()
	stalled := progress(counts())
	results := map[string]*reply{}
	for _, a := range w.apps {
		results[a.name] = new(reply)
	}
	w.each(func(a *app) error {
		*results[a.name] = a.ask("ebb")
		return results[a.name].err()
	})
	must(w.t, stalled)
	for key, count := range counts() {
		if want := results[strings.TrimPrefix(key, "flood.")].Number; count != strconv.Itoa(want) {
			w.t.Errorf("%s is %s after %d increments", key, count, want)
		}
	}
	w.commit(state{"data.a": "after"})
	w.awaitViews()
	w.awaitMembers()
	w.requireLocks()
}

// fork must neither mix up replies, nor end what the parent holds. Go and Node.js cannot fork.
func fork(w *world) {
	w.programs = maps.Clone(w.programs)
	maps.DeleteFunc(w.programs, func(name string, _ []string) bool { return !strings.HasPrefix(name, "python") })
	w.commit(state{"data.a": "before"})
	w.startAt(0)
	w.each(func(a *app) error {
		return errors.Join(a.expect(4, "fork", "fork."+a.name), a.expect(6, "get", "data.a"))
	})
	for _, filter := range []string{"lock.>", "members.>"} {
		if kept := w.stored(filter); len(kept) != len(w.apps) {
			w.t.Errorf("a child has removed a key of its parent; these are left: %v", kept)
		}
	}
	w.commit(state{"data.a": "after"})
	w.awaitViews()
	w.requireLocks()
}

func partition(w *world) {
	leader := w.leader()
	w.startAt(leader)
	w.survive(func() { w.Network.Isolate(leader, len(w.Servers)) }, w.Network.Heal)
}

func hang(w *world) {
	leader := w.leader()
	s := w.Servers[leader]
	w.startAt(leader)
	signal := func(sig syscall.Signal, servers ...*process.Server) {
		for _, s := range servers {
			must(w.t, s.Signal(sig))
		}
	}
	defer signal(syscall.SIGCONT, w.Servers...)
	w.survive(func() { signal(syscall.SIGSTOP, s) }, func() { signal(syscall.SIGCONT, s) })

	// While all servers hang, a view must say that it is not current.
	signal(syscall.SIGSTOP, w.Servers...)
	limit := time.Now().Add(effort.Pick(time.Minute, 3500*time.Millisecond))
	w.each(func(a *app) error {
		for ; ; time.Sleep(50 * time.Millisecond) {
			late := time.Now().After(limit)
			if status := a.ask("status"); status.Stale != "" || status.err() != nil {
				return status.err()
			}
			if late {
				return errors.New("the view still claims to be current")
			}
		}
	})
	signal(syscall.SIGCONT, w.Servers...)
	w.awaitViews()
}

// slowLink moves a value that takes longer than a server may be silent. The view is closed, because its heartbeats would
// show that the server is alive.
func slowLink(w *world) {
	const size = 500_000
	var links []*process.Link
	w.start(process.App, func() string {
		link := process.NewLink(process.LinkOptions{Rate: process.Mbit, RoundTrip: 50 * time.Millisecond})
		w.t.Cleanup(link.Close)
		links = append(links, link)
		address, err := link.To(w.Servers[0].Addr)
		must(w.t, err)
		return address
	})
	w.each(func(a *app) error {
		before := a.ask("status").Server
		err := errors.Join(a.ask("close").err(), a.ask("put", a.name, strconv.Itoa(size)).err(), a.expect(size, "get", a.name))
		if after := a.ask("status").Server; after != before {
			return fmt.Errorf("it has moved from %s to %q (%v)", before, after, err)
		}
		return err
	})
	for _, link := range links {
		if received := link.Received(); received > size*3/2 {
			w.t.Errorf("a program has received %d bytes, so it has started over", received)
		}
	}
	w.requireLocks()
}

func recreatedBucket(w *world) {
	w.commit(state{"data.old": "1", "data.kept": "1"})
	w.startAt(0)
	w.cleat("kv", "del", w.name, "--force")
	w.await(func(_ *app, status reply) error {
		if status.Stale == "" || status.Held {
			return fmt.Errorf("it has not noticed that the bucket is gone: %+v", status)
		}
		return nil
	})
	w.create()
	for i := range 20 { // The new revisions pass the old ones.
		w.commit(state{fmt.Sprint("data.", i): "2", "data.kept": "2"})
	}
	w.awaitViews()
	w.awaitMembers()
	w.each(func(a *app) error { return a.expect(-1, "get", "data.old") })
}

func restore(w *world) {
	backup := filepath.Join(w.t.TempDir(), "backup")
	w.commit(state{"data.changed": "1", "data.deleted": "1"})
	w.cleat("kv", "backup", w.name, backup)
	w.startAt(0)
	w.commit(state{"data.changed": "2", "data.deleted": "", "data.added": "2"})
	w.awaitViews()
	w.cleat("kv", "del", w.name, "--force")
	w.cleat("kv", "restore", backup)
	w.commit(state{"data.later": "3"})
	w.awaitViews()
	w.awaitMembers()
	w.each(func(a *app) error { return a.expect(1, "get", "data.deleted") })
}

func deniedKey(w *world) {
	w.commit(state{"secret.k": "1", "data.k": "1"})
	w.start(limited, func() string { return w.URLs(0) })
	w.each(func(a *app) error {
		for _, call := range []string{"get secret.k", "put secret.k 5", "incr secret.k", "touch secret.k", "view secret.>"} {
			if r := a.ask(call); r.Code != "refused" {
				return fmt.Errorf("%s: got %+v", call, r)
			}
		}
		return a.expect(1, "get", "data.k")
	})
	if value := w.stored("secret.>")["secret.k"]; value != "1" {
		w.t.Errorf("the denied key has the value %q", value)
	}
	w.awaitViews()
	w.requireLocks()
}
