//go:build unix

package main_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// tool runs the command line tool against a server.
type tool struct {
	t   *testing.T
	exe string
	url string
}

// run returns what a command wrote and its exit code.
func (c tool) run(args ...string) (out string, code int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	b, err := exec.CommandContext(ctx, c.exe, append([]string{"--no-context", "-s", c.url}, args...)...).CombinedOutput()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		c.t.Fatal(err)
	}
	if exit != nil {
		code = exit.ExitCode()
	}
	return string(b), code
}

// version returns the version that the binary reports. It can differ from the test's own config.Version, because go
// build stamps a binary with the repository's state and go test does not.
func (c tool) version() string {
	c.t.Helper()
	out, err := exec.Command(c.exe, "--version").Output()
	match := regexp.MustCompile(`^cleat: v(\S+) `).FindSubmatch(out)
	if err != nil || match == nil {
		c.t.Fatalf("cleat --version printed %q: %v", out, err)
	}
	return string(match[1])
}

// expect runs a command once, and requires its exit code and all of the words in its output.
func (c tool) expect(code int, words []string, args ...string) {
	c.t.Helper()
	if err := c.try(code, words, args...); err != nil {
		c.t.Fatal(err)
	}
}

// await polls a read-only command until it matches, because a cluster needs a moment to notice a change. A command that
// changes something is never retried, so that an intermittent wrong answer fails the test.
func (c tool) await(code int, words []string, args ...string) {
	c.t.Helper()
	if len(args) < 2 || !slices.Contains([]string{"check", "status", "peers", "ok-to-stop", "info", "ls", "get"}, args[1]) &&
		!slices.Contains(args, "--dry-run") {
		c.t.Fatalf("%v is not read-only: wait for its precondition, then use expect", args)
	}
	waitFor(c.t, func() error { return c.try(code, words, args...) })
}

// awaitHealthy waits until every group that the user sees has a leader and current replicas.
func (c tool) awaitHealthy() {
	c.t.Helper()
	c.await(0, []string{"OK: "}, "cluster", "check")
}

func (c tool) try(code int, words []string, args ...string) error {
	c.t.Helper()
	out, got := c.run(args...)
	if got != code || slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(out, w) }) {
		return fmt.Errorf("%v: exit code %d, not %d with %q:\n%s", args, got, code, words, out)
	}
	return nil
}

// waitFor polls a condition, which must have no side effects.
func waitFor(t *testing.T, condition func() error) {
	t.Helper()
	wait.For(t, "the cluster", condition)
}

// replica is a row of `cleat cluster peers`.
type replica struct {
	Bucket, Server, Role string
	Current              bool
}

// replicas waits until a bucket has a leader and current replicas, and returns them with the leader first.
func (c tool) replicas(bucket string) (all []replica) {
	c.t.Helper()
	waitFor(c.t, func() error {
		out, _ := c.run("cluster", "peers", bucket, "-o", "json")
		err := json.Unmarshal([]byte(out), &all)
		if err != nil || len(all) == 0 || all[0].Role != "leader" || slices.ContainsFunc(all, func(r replica) bool { return !r.Current }) {
			return errors.Join(err, errors.New(out))
		}
		return nil
	})
	return all
}

// lead makes a server the leader of buckets.
func (c tool) lead(server string, buckets ...string) {
	c.t.Helper()
	for _, b := range buckets {
		if c.replicas(b)[0].Server != server {
			c.expect(0, []string{server + " now leads bucket " + b}, "cluster", "step-down", b, "--to", server)
		}
	}
}

// raftz asks all servers for their groups, of which each has one leader that knows how far the others are.
func raftz(t *testing.T, nc *nats.Conn) error {
	t.Helper()
	for account, groups := range map[string]int{"": 1, "MAIN": 4, "OTHER": 0} {
		answers := nc.NewRespInbox()
		sub, err := nc.SubscribeSync(answers)
		if err == nil {
			err = nc.PublishRequest("$SYS.REQ.SERVER.PING.RAFTZ", answers, []byte(`{"account":"`+account+`"}`))
		}
		if err != nil {
			t.Fatal(err)
		}
		leaders := make(map[string]int)
		for range 3 {
			m, err := sub.NextMsg(10 * time.Second)
			if err != nil {
				t.Fatal(err)
			}
			var answer server.ServerAPIRaftzResponse
			if err := json.Unmarshal(m.Data, &answer); err != nil || answer.Error != nil || answer.Data == nil {
				t.Fatalf("%v: %s", err, m.Data)
			}
			for _, all := range *answer.Data {
				for name, g := range all {
					leaders[name] += 0
					if g.Size != 3 || g.QuorumNeeded != 2 || len(g.Peers) != 2 || g.Applied == 0 || g.PIndex < g.Committed || g.Leader == "" || !g.EverHadLeader {
						return fmt.Errorf("%s: %+v", name, g)
					}
					for id, p := range g.Peers {
						if p.Name == "" || !p.Known || (g.State == "LEADER") != (p.LastReplicatedIndex > 0) || g.Leader == id && g.State == "LEADER" {
							return fmt.Errorf("%s, %s: %s is %+v", name, g.State, id, p)
						}
					}
					if g.State == "LEADER" && g.Leader == g.ID && g.LeaderSince != nil {
						leaders[name]++
					}
				}
			}
		}
		for name, n := range leaders {
			if n != 1 {
				return fmt.Errorf("%s has %d leaders", name, n)
			}
		}
		if len(leaders) != groups {
			return fmt.Errorf("account %q has groups %v", account, leaders)
		}
	}
	return nil
}

// An operator's day: look, move leaders, lose a server, see the alert, declare it gone.
func TestClusterCommands(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `accounts {
  $SYS { users: [{user: sys, password: sys}] }
  MAIN { jetstream: enabled, users: [{user: main, password: main}] }
  OTHER { jetstream: enabled, users: [{user: other, password: other}] }
}
no_auth_user: main`)
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	user := tool{t, exe, servers[0].URL()}
	sys := tool{t, exe, "nats://sys:sys@" + servers[0].Addr}
	js, err := jetstream.New(servers[0].Connect(t))
	if err != nil {
		t.Fatal(err)
	}
	create := func(cfg jetstream.KeyValueConfig) {
		t.Helper()
		if _, err := js.CreateKeyValue(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	sys.await(0, []string{"OK: 3 servers, meta leader"}, "cluster", "check", "--servers", "3")
	for i := range 4 {
		create(jetstream.KeyValueConfig{Bucket: fmt.Sprint("B", i), Replicas: 3})
	}

	// `kv add` waits up to a second for the new replicas, so that they are not shown as outdated.
	// An attempt that used up that second shows nothing, and is repeated.
	waitFor(t, func() error {
		begun := time.Now()
		out, code := user.run("kv", "add", "FRESH", "--replicas", "3")
		if code == 0 && strings.Count(out, ", current, seen ") == 2 {
			return nil
		}
		if code != 0 || time.Since(begun) < time.Second {
			t.Fatalf("kv add: exit code %d: %s", code, out)
		}
		user.expect(0, nil, "kv", "del", "FRESH", "--force")
		return errors.New(out)
	})
	user.replicas("FRESH")
	if out, code := user.run("kv", "info", "FRESH"); code != 0 || strings.Count(out, ", current, seen ") != 2 {
		t.Fatalf("kv info: exit code %d: %s", code, out)
	}
	user.expect(0, nil, "kv", "del", "FRESH", "--force")

	sys.await(0, []string{"OK: ", "4 streams"}, "cluster", "check")
	version := sys.version()
	sys.expect(0, []string{"Cluster C", "n0", "n1", "n2", version, "meta leader", "3 servers of 3 online", "4 streams", "No problems"}, "cluster", "status")
	user.expect(0, []string{"Cluster C", "n0", "n1", "n2", version, "Showing account MAIN"}, "cluster", "status")
	user.expect(0, []string{"OK: 3 servers, 4 streams"}, "cluster", "check")
	sys.expect(0, []string{"OK: 3 servers, meta leader n", "4 streams"}, "cluster", "check", "--servers", "3")
	sys.expect(1, []string{"WARNING: 3 servers online, expected 5"}, "cluster", "check", "--servers", "5")

	nc := servers[0].Connect(t, nats.UserInfo("sys", "sys"))
	waitFor(t, func() error { return raftz(t, nc) })

	peers := user.replicas("B0")
	if len(peers) != 3 || peers[0].Bucket != "B0" {
		t.Fatalf("replicas of B0: %+v", peers)
	}
	user.expect(0, []string{peers[1].Server + " now leads bucket B0 (was " + peers[0].Server}, "cluster", "step-down", "B0", "--to", peers[1].Server)
	user.awaitHealthy()
	user.expect(1, []string{`preferred server "n9" not known`}, "cluster", "step-down", "B0", "--to", "n9")
	user.expect(3, []string{"bucket or stream not found: nope"}, "cluster", "step-down", "nope")
	user.expect(6, []string{"requires a user of the system account"}, "cluster", "step-down", "meta")
	user.expect(6, []string{"requires a user of the system account"}, "cluster", "remove", "n1")
	sys.awaitHealthy()
	sys.expect(0, []string{"now leads the meta group (was n"}, "cluster", "step-down", "meta")

	user.lead("n0", "B0", "B1", "B2", "B3")
	sys.awaitHealthy()
	user.expect(0, []string{"n1 would lead", "n2 would lead"}, "cluster", "balance", "--dry-run")
	user.expect(0, []string{"n1 now leads", "n2 now leads"}, "cluster", "balance")
	user.awaitHealthy()
	user.expect(0, []string{"already balanced"}, "cluster", "balance")
	balanceAll(t, tool{t, exe, "nats://other:other@" + servers[0].Addr}, sys, user)

	create(jetstream.KeyValueConfig{Bucket: "SOLO"})
	owner := int(user.replicas("SOLO")[0].Server[1] - '0')
	lost := 2
	if owner == 2 { // Lose another first.
		lost = 1
	}
	name := fmt.Sprint("n", lost)
	servers[lost].Kill()
	sys.await(1, []string{"WARNING: server " + name + " is unreachable (4 replicas offline)"}, "cluster", "check")
	user.await(0, []string{"OFFLINE, seen", "warning: server " + name}, "cluster", "status")
	sys.expect(4, []string{"is still needed", "bucket SOLO of account MAIN has its only replica there"}, "cluster", "remove", fmt.Sprint("n", owner))
	sys.expect(2, []string{"without a terminal"}, "cluster", "remove", name)
	sys.expect(3, []string{"the cluster has no server named n9"}, "cluster", "remove", "n9")
	sys.expect(0, []string{"Server " + name + " was removed from cluster C"}, "cluster", "remove", name, "--force")
	sys.await(0, []string{"2 servers of 2 online"}, "cluster", "status")

	// Without a majority nothing works, and a server that still answers says so.
	servers[3-lost].Kill()
	sys.await(2, []string{"CRITICAL", "no meta leader", "needs 2"}, "cluster", "check")
	user.await(2, []string{"CRITICAL", "no meta leader", "needs 2", "connection refused"}, "cluster", "check", "--timeout", "3s")
	servers[0].Kill()
	sys.expect(2, []string{"CRITICAL: cannot connect to nats://xxxxx@"}, "cluster", "check", "--timeout", "1s")
}

// balanceAll has one account lead all of its own on one server, which the system account evens out over all
// accounts.
func balanceAll(t *testing.T, other, sys, user tool) {
	t.Helper()
	for i := range 3 {
		other.expect(0, nil, "kv", "add", fmt.Sprint("O", i), "--replicas", "3")
	}
	other.lead("n1", "O0", "O1", "O2")
	sys.awaitHealthy()
	// The first account is balanced by itself; only the system account sees that n1 leads too many.
	user.expect(0, []string{"already balanced"}, "cluster", "balance", "--dry-run")
	sys.expect(0, []string{"would lead bucket ", " of account ", "(currently n1)"}, "cluster", "balance", "--dry-run")
	sys.expect(0, []string{" leads bucket ", " of account ", "(was n1)"}, "cluster", "balance")
	sys.await(0, []string{"OK: ", "7 streams"}, "cluster", "check")
	sys.expect(0, []string{"The leaders of 7 streams are already balanced"}, "cluster", "balance")
	for i := range 3 {
		other.expect(0, nil, "kv", "del", fmt.Sprint("O", i), "--force")
	}
}
