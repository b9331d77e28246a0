//go:build linux

package chaos

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	quorumLostFor = flag.Duration("outage", 5*time.Minute, "how long the failover suite leaves a cluster without a quorum")
	victimsMax    = flag.Int("victims", 5, "how many servers of each cluster fail in the failover suite")
)

const (
	listTarget     = 15 * time.Second
	balancerTarget = 30 * time.Second

	// faultMin outlasts the TTL of a registration, so that a member which is still listed has renewed its key.
	faultMin = 15 * time.Second
)

// TestFailover runs the manual's programs while each server in turn is killed, frozen and cut off, and through a loss
// of the quorum. All long-running programs are moved to the server that is about to fail.
func TestFailover(t *testing.T) {
	effort.Long(t)
	programs := buildPrograms(t)
	for _, access := range []struct {
		name  string
		check balancerCheck
	}{{"list", noBalancer}, {"haproxy", checkReadiness}} {
		for _, servers := range []int{3, 5} {
			t.Run(fmt.Sprintf("%s-%d", access.name, servers), func(t *testing.T) {
				t.Parallel()
				newSite(t, programs, servers, access.check).failEachServer()
			})
		}
		t.Run(access.name+"-no-quorum", func(t *testing.T) {
			t.Parallel()
			newSite(t, programs, 3, access.check).loseQuorum(access.check)
		})
	}
	t.Run("haproxy-tcp-no-quorum", func(t *testing.T) {
		t.Parallel()
		newSite(t, programs, 3, checkTCP).loseQuorum(checkTCP)
	})
}

// site is a cluster and its clients.
type site struct {
	t        *testing.T
	servers  []*process.Server
	network  *process.Network
	balancer *haproxy // nil if the clients have a list of servers
	url      string
	target   time.Duration

	programs    string           // the directory of buildPrograms
	probes      map[string]probe // by client
	connections int              // of the long-running clients
	rounds      int
}

// A probe reports whether a client has worked since a change was made, and has that change if it watches.
type probe func(c *change) bool

// change is a write that the test made after a fault.
type change struct {
	js    jetstream.JetStream // on a healthy server
	value string
	at    time.Time
}

func newSite(t *testing.T, programs string, servers int, check balancerCheck) *site {
	balanced := check != noBalancer
	s := &site{t: t, programs: programs, target: listTarget, probes: map[string]probe{}}
	config := "accounts { SYS { users: [{user: sys, password: sys}] } }\nsystem_account: SYS\n"
	front, err := port.Address()
	must(t, err)
	if balanced { // The clients must not learn a way around the balancer.
		config += fmt.Sprintf("client_advertise: %q", front)
	}
	s.servers, s.network = startNetworked(t, servers, config)
	var urls []string
	for _, server := range s.servers {
		urls = append(urls, server.URL())
	}
	s.url = strings.Join(urls, ",")
	if balanced {
		s.balancer, s.url, s.target = startHAProxy(t, front, s.servers, check), "nats://"+front, balancerTarget
	}
	js := s.admin(0)
	defer js.Conn().Close()
	for _, name := range []string{"fleet", "services", "jobs", "colors", "bank"} {
		s.await("create bucket "+name, func() bool { // On five servers, two have no replica.
			_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name, Replicas: 3})
			return err == nil
		})
	}
	s.startClients()
	s.recovery(0, time.Now(), 0)
	return s
}

// admin connects the test itself to one server.
func (s *site) admin(server int) jetstream.JetStream {
	js, err := jetstream.New(s.servers[server].Connect(s.t, nats.Name("test"), nats.NoReconnect()), jetstream.WithDefaultTimeout(time.Second))
	must(s.t, err)
	return js
}

func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	if !eventually(done) {
		s.t.Fatalf("timed out: %s", what)
	}
}

func eventually(done func() bool) bool {
	return wait.Poll(90*time.Second, wait.Holds(done)) == nil
}

func (s *site) failEachServer() {
	signal := func(sig syscall.Signal) func(int) {
		return func(i int) { must(s.t, syscall.Kill(s.servers[i].Pid(), sig)) }
	}
	for _, fault := range []struct {
		name       string
		begin, end func(server int)
	}{
		{"killed", func(i int) { s.servers[i].Kill() }, func(i int) { must(s.t, s.servers[i].Launch()) }},
		{"frozen", signal(syscall.SIGSTOP), signal(syscall.SIGCONT)},
		{"cut off", func(i int) { s.network.Isolate(i, len(s.servers)) }, func(int) { s.network.Heal() }},
	} {
		var worst time.Duration
		for i := range min(len(s.servers), *victimsMax) {
			s.gatherOn(i)
			fault.begin(i)
			took, details := s.recovery((i+1)%len(s.servers), time.Now(), faultMin)
			s.t.Logf("n%d %s: %s", i, fault.name, details)
			worst = max(worst, took)
			if fault.name == "cut off" {
				s.commandsLeave(i)
			}
			fault.end(i)
			(&fleet{t: s.t, servers: s.servers}).untilHealth(i, true, time.Minute)
		}
		s.t.Logf("RESULT %s, %s: every client was current within %.1f s", s.t.Name(), fault.name, worst.Seconds())
		if worst > s.target {
			s.t.Errorf("%s: the target is %s", fault.name, s.target)
		}
	}
}

// commandsLeave requires one-shot commands to succeed in one run, although they start on a cut-off server.
func (s *site) commandsLeave(server int) {
	for _, line := range []string{"cleat kv put fleet other 2", "cleat kv get fleet other"} {
		if out, err := s.command(line + " -s " + s.servers[server].URL()).CombinedOutput(); err != nil {
			s.t.Errorf("%s: %v\n%s", line, err, out)
		}
	}
}

func (s *site) loseQuorum(check balancerCheck) {
	get := "cleat kv get fleet other"
	if check == checkReadiness {
		// The balancer will accept nobody, so only clients with the failover options return, and commands must name a
		// server; see docs/production.md#add-a-load-balancer.
		get += " --no-failover -s " + s.servers[0].URL()
	} else {
		s.startRequester("default requests")
		s.start("default watch.mjs", "node "+s.programs+"/default.mjs", printed)
	}
	s.recovery(0, time.Now(), 0)
	s.gatherOn(0)
	core := s.admin(0) // It cannot reconnect.
	sub, err := core.Conn().SubscribeSync("events")
	must(s.t, err)
	s.servers[1].Kill()
	s.servers[2].Kill()
	for began := time.Now(); time.Since(began) < *quorumLostFor; time.Sleep(time.Second) {
		if _, err := core.Publish(s.t.Context(), "$KV.fleet.lost", nil); err == nil {
			s.t.Fatal("a write succeeded without a quorum")
		}
		must(s.t, core.Conn().Publish("events", nil))
		_, err := sub.NextMsg(10 * time.Second)
		must(s.t, err)
	}
	if out, _ := s.command(get).CombinedOutput(); !strings.Contains(string(out), "server n0 is cut off") {
		s.t.Errorf("kv get printed:\n%s", out)
	}
	must(s.t, s.servers[1].Start())
	restarted := time.Now()
	must(s.t, s.servers[2].Start())
	took, details := s.recovery(1, restarted, faultMin)
	s.t.Logf("RESULT %s, after %s: every client was current within %.1f s: %s", s.t.Name(), *quorumLostFor, took.Seconds(), details)
	must(s.t, core.Conn().Flush())
}

// recovery changes a key through a healthy server, and returns the time from began until every probe has succeeded.
// The member is observed for at least hold.
func (s *site) recovery(healthy int, began time.Time, hold time.Duration) (worst time.Duration, details string) {
	s.rounds++
	c := &change{js: s.admin(healthy), value: fmt.Sprintf("round-%d-end", s.rounds)}
	defer func() { c.js.Conn().Close() }()
	var err error
	if !eventually(func() bool {
		if c.js.Conn().IsClosed() { // An overloaded server can lose the majority briefly, and then dismisses its clients.
			s.t.Logf("n%d closed the test's connection", healthy)
			c.js = s.admin(healthy)
		}
		_, err = c.js.Publish(s.t.Context(), "$KV.fleet.web.db", []byte(c.value))
		return err == nil
	}) {
		s.t.Fatalf("write the change through n%d: %v", healthy, err)
	}
	c.at = time.Now()
	results := map[string]chan time.Duration{"member.go": make(chan time.Duration, 1)}
	go func(result chan<- time.Duration) { result <- s.memberAbsence(c, began, hold) }(results["member.go"])
	for name, works := range s.probes {
		result := make(chan time.Duration, 1)
		results[name] = result
		go func() {
			if !eventually(func() bool { return works(c) }) {
				s.t.Errorf("%s did not recover", name)
			}
			result <- time.Since(began)
		}()
	}
	for _, name := range slices.Sorted(maps.Keys(results)) {
		took := <-results[name]
		worst, details = max(worst, took), details+fmt.Sprintf("%s %.1f, ", name, took.Seconds())
	}
	if worst > 90*time.Second {
		s.t.Fatal(details)
	}
	return worst, strings.TrimSuffix(details, ", ")
}

// memberAbsence returns the last time after began at which the member was not listed.
func (s *site) memberAbsence(c *change, began time.Time, hold time.Duration) (last time.Duration) {
	eventually(func() bool {
		if c.written("services", "members.api1").IsZero() {
			last = time.Since(began)
			return false
		}
		return time.Since(began) >= hold
	})
	return last
}

// written returns when a key got its value, or zero if it has none or cannot be read.
func (c *change) written(bucket, key string) time.Time {
	if kv, err := c.js.KeyValue(context.Background(), bucket); err == nil {
		if e, err := kv.Get(context.Background(), key); err == nil {
			return e.Created()
		}
	}
	return time.Time{}
}

// gatherOn disconnects the clients of the other servers until all are connected to one, and work there.
func (s *site) gatherOn(server int) {
	for i := range s.servers {
		s.balancer.setDraining(i, i != server)
	}
	sys := s.servers[server].Connect(s.t, nats.Name("test"), nats.UserInfo("sys", "sys"))
	defer sys.Close()
	s.await("gather the clients", func() (gathered bool) {
		for i := range s.servers {
			id, clients := s.clientsOf(i)
			if i == server {
				gathered = len(clients) >= s.connections
				continue
			}
			for _, client := range clients { // A failure is retried in the next pass.
				_, _ = sys.Request("$SYS.REQ.SERVER."+id+".KICK", fmt.Appendf(nil, `{"cid":%d}`, client), time.Second)
			}
		}
		return gathered
	})
	for i := range s.servers {
		s.balancer.setDraining(i, false)
	}
	s.recovery(server, time.Now(), time.Second)
}

// clientsOf returns the id of a server and those of its established connections, except the test's own.
func (s *site) clientsOf(server int) (id string, clients []uint64) {
	reply, err := http.Get("http://" + s.servers[server].HTTP + "/connz")
	must(s.t, err)
	defer reply.Body.Close()
	var connz struct {
		ID          string `json:"server_id"`
		Connections []struct {
			CID, Subscriptions uint64
			Name               string
		}
	}
	must(s.t, json.NewDecoder(reply.Body).Decode(&connz))
	for _, c := range connz.Connections {
		if c.Name != "test" && c.Subscriptions > 0 {
			clients = append(clients, c.CID)
		}
	}
	return connz.ID, clients
}
