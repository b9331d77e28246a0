package compat

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"

	poll "github.com/cleatkv/cleat/test/wait"
)

// fleet serves all tests that do not restart their server: one server, or a cluster of as many as
// CLEAT_COMPAT_SERVERS says. Each test uses buckets and streams named after itself, and so they can
// run at the same time.
var fleet []*process.Server

// initDefaults gives the fleet the bucket defaults of "cleat init".
var initDefaults = os.Getenv("CLEAT_COMPAT_DEFAULTS") == "init"

var turn atomic.Int64

// shared is the server for the next client; those of a cluster take turns.
func shared() *process.Server { return fleet[int(turn.Add(1))%len(fleet)] }

// replicas is how many the buckets of tests have that do not care.
func replicas() int { return min(len(fleet), 3) }

// parallelism is the default of -parallel. Most tests wait for elections, timeouts and TTLs, so one test per processor
// would leave the machine idle. Tests that keep the processors busy do not call t.Parallel, so they run alone and
// cannot delay the timers of the others.
func parallelism() int { return 2*runtime.GOMAXPROCS(0) + 1 }

func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", strconv.Itoa(parallelism())); err != nil { // The command line overrides it.
		panic(err)
	}
	os.Exit(run(m))
}

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "cleat-compat-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	err = openFleet(dir)
	if fleetHub != nil {
		defer fleetHub.Close()
	}
	for _, s := range fleet {
		defer s.Close()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	code := m.Run()
	if code != 0 {
		for i, s := range fleet {
			fmt.Printf("log of shared server %d, last lines:\n%s\n", i, s.LogTail(40))
		}
	}
	return code
}

func openFleet(dir string) error {
	if way := os.Getenv("CLEAT_COMPAT_GRANTED"); way != "" {
		return openGrantedFleet(dir, way)
	}
	n, err := strconv.Atoi(cmp.Or(os.Getenv("CLEAT_COMPAT_SERVERS"), "1"))
	if err != nil || n < 1 {
		return fmt.Errorf("CLEAT_COMPAT_SERVERS: %q is no number of servers", os.Getenv("CLEAT_COMPAT_SERVERS"))
	}
	var defaults string
	if initDefaults {
		if defaults, err = process.BucketDefaults(dir); err != nil {
			return err
		}
	}
	if n > 1 {
		c, err := process.StartIn(dir, process.Options{Servers: n, Profile: process.Bare, Extra: defaults, DefaultReplicas: true})
		fleet = c.Servers
		return err
	}
	s, err := process.Open(dir, defaults)
	if err == nil {
		fleet = append(fleet, s)
	}
	return err
}

// ownServers matches the tests that do not use the fleet, and so do the same whatever its size.
const ownServers = `Cluster|Callout|Durable|^Test(Security|Documented|Trace|Leaf|Copies|Mirror|Updated)|` +
	`^Test(OnThreeServers|WithInitDefaults|Example|ParseTAP|Tool|RequestsAsReference|Audit|Metrics|Resolver|EveryRequestIsAnswered|` +
	`AttemptsAtWhatIsNotAllowed|StalledWatcherIsNoObstacle|WatchersGoOnAfterRestart|PromiseWatchersGoOnSoon|` +
	`PromiseUpdatesOnlyAfterRestart|PromiseAccountNames|PromiseClientsReadRealData|AuditTextOverWebSocket)$`

// TestOnThreeServers runs the tests that share a server against a cluster, in a process of its own.
// Buckets have three replicas there unless a test says otherwise, and clients connect to the servers
// in turn.
func TestOnThreeServers(t *testing.T) {
	if len(fleet) > 1 {
		return // They are on a cluster.
	}
	rerunOnFleet(t, "CLEAT_COMPAT_SERVERS=3")
}

// TestWithInitDefaults runs the same tests under the bucket defaults of "cleat init". A test may consult initDefaults only
// for a difference that docs/configuration.md lists.
func TestWithInitDefaults(t *testing.T) {
	command, err := process.Command()
	must(t, err)
	if !initDefaults && filepath.Base(command[0]) == "cleat" {
		rerunOnFleet(t, "CLEAT_COMPAT_DEFAULTS=init")
	}
}

// rerunOnFleet runs the tests that use the fleet in another process, with one more environment variable.
func rerunOnFleet(t *testing.T, variable string) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout", "10m", "-test.skip", ownServers, fmt.Sprint("-test.short=", testing.Short()))
	cmd.Env = append(os.Environ(), variable)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// wait bounds everything that a test waits for.
const wait = 10 * time.Second

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func jetStream(t *testing.T, s *process.Server) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(s.Connect(t, nats.Name(realName[asStored])))
	must(t, err)
	return js
}

func legacyJetStream(t *testing.T, s *process.Server) nats.JetStreamContext {
	t.Helper()
	js, err := s.Connect(t, nats.Name(realName[asStored])).JetStream(nats.MaxWait(wait))
	must(t, err)
	return js
}

// bucket creates a bucket named after the test and deletes it with the test.
func bucket(t *testing.T, cfg jetstream.KeyValueConfig) jetstream.KeyValue {
	t.Helper()
	ctx, js := testContext(t), jetStream(t, shared())
	if cfg.Bucket == "" {
		cfg.Bucket = name(t)
	}
	cfg.Replicas = cmp.Or(cfg.Replicas, replicas())
	kv, err := js.CreateKeyValue(ctx, cfg)
	must(t, err)
	t.Cleanup(func() { _ = js.DeleteKeyValue(context.Background(), cfg.Bucket) })
	return kv
}

// name is a bucket or stream name of the test's own.
func name(t *testing.T) string {
	return strings.NewReplacer("/", "_", " ", "_", ".", "_").Replace(t.Name())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("unexpected error: %v", err)
	}
}

// wantErr stops the test unless err is one of the errors wanted.
func wantErr(t *testing.T, err error, wanted ...error) {
	t.Helper()
	for _, w := range wanted {
		if errors.Is(err, w) {
			return
		}
	}
	t.Fatalf("error %v, want %v", err, wanted)
}

// wantCode stops the test unless err is the JetStream API error with that code.
func wantCode(t *testing.T, err error, code jetstream.ErrorCode) {
	t.Helper()
	var api *jetstream.APIError
	if !errors.As(err, &api) || api.ErrorCode != code {
		t.Fatalf("error %v, want API error %d", err, code)
	}
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// eventually waits until ok holds.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	poll.Within(t, 3*wait, what, poll.Holds(ok)) // An attempt may itself take wait.
}

// attemptContext bounds one request inside eventually. While a leaf node connects or a leader changes, NATS can lose a
// request or its reply.
func attemptContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// spread waits until all servers know of the subscriptions that a client has made. Its server tells the others in order, so they do
// when a later one gets their messages. The options let others into the client's account.
func spread(t *testing.T, nc *nats.Conn, servers []*process.Server, options ...nats.Option) {
	t.Helper()
	probe, err := nc.Subscribe("probe."+rand.Text(), func(m *nats.Msg) { _ = m.Respond(nil) })
	must(t, err)
	defer probe.Unsubscribe()
	for _, s := range servers {
		other := s.Connect(t, options...)
		eventually(t, "every server knows the subscriptions", func() bool {
			_, err := other.Request(probe.Subject, nil, time.Second)
			return err == nil
		})
	}
}

// cleatBinary returns the path of cleat, and builds it if the server under test is another program.
func cleatBinary(t *testing.T) string {
	t.Helper()
	command, err := process.Command()
	must(t, err)
	if filepath.Base(command[0]) == "cleat" {
		return command[0]
	}
	binary, err := process.Build()
	must(t, err)
	return binary
}

// needs skips the test where a user's machine lacks a tool. CI has them all, or fails.
func needs(t *testing.T, missing, install string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("%s is missing; %s", missing, install)
	}
	t.Skipf("SKIPPED: %s is missing; %s", missing, install)
}
