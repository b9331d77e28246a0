//go:build unix

package main_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// An operator opens a new server for replicas, balances, and removes servers with the tool and by raw requests.
func TestPlacementCommands(t *testing.T) {
	t.Parallel()
	tags := []string{`"az:a"`, `"az:b"`, `"az:c"`, `"az:c", "!jetstream"`}
	servers := process.NewWrittenCluster(t, len(tags), func(i int, s *process.Server, routes []string) string {
		return fmt.Sprintf(`server_name: n%d
server_tags: [%s]
listen: %q
http: %q
jetstream { store_dir: %q, unique_tag: "az:" }
cluster { name: C, listen: %q, routes: ["nats://%s"] }
kv { min_replicas: 3 }
accounts { $SYS { users: [{user: sys, password: sys}] } }
`, i, tags[i], s.Addr, s.HTTP, filepath.Join(s.Dir, "data"), routes[i], strings.Join(routes, `", "nats://`))
	})
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	user, sys := tool{t, exe, servers[0].URL()}, tool{t, exe, "nats://sys:sys@" + servers[0].Addr}
	sys.await(0, []string{"OK: 4 servers"}, "cluster", "check")
	for _, b := range []string{"A", "B", "A"} {
		user.expect(0, []string{`"replicas": 3`}, "kv", "add", b, "-o", "json")
	}
	user.expect(0, nil, "kv", "put", "A", "k", "value")
	sys.awaitHealthy()
	user.expect(0, []string{"already balanced"}, "cluster", "balance", "--replicas")
	user.await(0, []string{`"at_risk": []`}, "cluster", "check", "-o", "json")

	path := filepath.Join(servers[3].Dir, "server.conf")
	text, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, []byte(strings.Replace(string(text), `, "!jetstream"`, "", 1)), 0o600)
	}
	if err == nil {
		err = syscall.Kill(servers[3].Pid(), syscall.SIGHUP)
	}
	if err != nil {
		t.Fatal(err)
	}
	user.await(0, []string{"Would move a replica of bucket ", "from n2 to n3"}, "cluster", "balance", "--replicas", "--dry-run")
	sys.expect(0, []string{"from n2 to n3", "Moved 1 replica."}, "cluster", "balance", "--replicas")
	sys.awaitHealthy()
	sys.expect(0, []string{"already balanced"}, "cluster", "balance", "--replicas", "--dry-run")

	// The tool is connected to the server that it removes, and has to follow the rebuild on another one.
	viaN2 := tool{t, exe, "nats://sys:sys@" + servers[2].Addr}
	if out, code := viaN2.run("cluster", "remove", "n2", "--force"); code != 0 || !strings.Contains(out, "Server n2 was removed") ||
		strings.Contains(out, "in the background") {
		t.Fatalf("remove n2: exit code %d\n%s", code, out)
	}
	servers[2].Kill()
	if out, _ := user.run("cluster", "peers", "-o", "csv"); strings.Count(out, ",n3,") != 2 || strings.Contains(out, ",n2,") {
		t.Errorf("the removal returned before the replicas had moved:\n%s", out)
	}

	remove := func(via int, name string) string {
		m, err := servers[via].Connect(t, nats.UserInfo("sys", "sys")).Request("$JS.API.SERVER.REMOVE", fmt.Appendf(nil, `{"peer":%q}`, name), 20*time.Second)
		var reply struct{ Error struct{ Description string } }
		if err != nil || json.Unmarshal(m.Data, &reply) != nil {
			t.Fatalf("remove %s: %v", name, err)
		}
		return reply.Error.Description
	}

	// A request by name that arrives after a replacement does not hit the successor.
	servers[1].Kill()
	sys.await(1, []string{"server n1 is unreachable"}, "cluster", "check")
	user.expect(0, []string{"degraded, 1 replica offline"}, "kv", "add", "C")
	if err := os.RemoveAll(filepath.Join(servers[1].Dir, "data")); err != nil {
		t.Fatal(err)
	}
	if err := servers[1].Start(); err != nil {
		t.Fatal(err)
	}
	sys.await(0, []string{"OK: 3 servers"}, "cluster", "check")
	if refusal := remove(0, "n1"); !strings.Contains(refusal, "ambiguous") {
		t.Fatalf("the successor of n1: %q", refusal)
	}

	// A server can be asked to remove itself. After that no other may go.
	if refusal := remove(3, "n3"); refusal != "" {
		t.Fatal(refusal)
	}
	servers[3].Kill()
	sys.await(1, []string{"at risk: bucket A (degraded, 2 of 3 replicas online) goes down with server n0 or server n1 or zone az:a"}, "cluster", "check")
	if refusal := remove(1, "n0"); !strings.Contains(refusal, "no quorum without it: $G > KV_A") {
		t.Fatalf("n0: %q", refusal)
	}
	user.expect(0, []string{"value"}, "kv", "get", "A", "k")
	sys.expect(0, []string{"Server n1 was removed", "Cannot rebuild 3 replicas", "ok-to-stop n1 --for-good"},
		"cluster", "remove", "n1", "--force", "--accept-data-loss")
}
