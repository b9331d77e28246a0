//go:build linux

package chaos

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// sessionTTL leaves room for the two seconds that the clients wait by default before they reconnect.
const sessionTTL = 5 * time.Second

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func urlsOf(servers []*process.Server) string {
	var urls []string
	for _, s := range servers {
		urls = append(urls, s.URL())
	}
	return strings.Join(urls, ",")
}

// memberCommands returns the command of a member for each client library.
func memberCommands(t *testing.T) map[string][]string {
	if _, err := os.Stat("../../compat/js/node_modules"); err != nil {
		t.Fatal("the JavaScript client is missing; run: make deps")
	}
	member := filepath.Join(t.TempDir(), "member")
	if out, err := exec.Command("go", "build", "-o", member, "./testdata/member").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return map[string][]string{"go": {member}, "js": {"node", "../../compat/js/member.js"}, "python": {process.Python(t), "testdata/member.py"}}
}

// TestDiscovery registers members with the official clients and their default options. A rolling restart must drop none,
// and a killed one must disappear within the session TTL and one second.
func TestDiscovery(t *testing.T) {
	effort.Long(t)
	commands := memberCommands(t)
	f := &fleet{t: t, servers: process.Start(t, process.Options{Servers: 3, Profile: process.Anonymous}).Servers}
	nc, err := nats.Connect(urlsOf(f.servers), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	must(t, err)
	defer nc.Close()
	js, err := jetstream.New(nc)
	must(t, err)
	var kv jetstream.KeyValue
	untilDone(t, "create the bucket", func(ctx context.Context) (err error) {
		kv, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "services", Replicas: 3,
			Metadata: map[string]string{"cleat.ephemeral": "members.>", "cleat.session_ttl": sessionTTL.String()}})
		return err
	})

	members := map[string]*exec.Cmd{}
	for language, command := range commands {
		for i := range 2 {
			name := fmt.Sprint(language, i)
			cmd := exec.CommandContext(t.Context(), command[0], append(command[1:], urlsOf(f.servers), name)...)
			must(t, cmd.Start())
			t.Cleanup(func() { _ = cmd.Wait() })
			members["members."+name] = cmd
		}
	}
	// A member writes only once, so a key that was dropped does not come back.
	present := func(when string) {
		for key := range members {
			untilDone(t, key+" "+when, func(ctx context.Context) error {
				_, err := kv.Get(ctx, key)
				return err
			})
		}
	}
	present("is registered")

	for i, s := range f.servers {
		must(t, s.Restart())
		f.untilHealth(i, true, time.Minute)
	}
	time.Sleep(2 * sessionTTL)
	present("is present after the rolling restart")

	w, err := kv.WatchAll(t.Context(), jetstream.UpdatesOnly())
	must(t, err)
	for key, cmd := range members {
		must(t, cmd.Process.Kill())
		killed := time.Now()
		select {
		case e := <-w.Updates():
			took := time.Since(killed)
			t.Logf("%s: %s after %s", e.Key(), e.Operation(), took.Round(time.Millisecond))
			if e.Key() != key || e.Operation() != jetstream.KeyValueDelete || took < sessionTTL {
				t.Fatalf("killed %s", key)
			}
		case <-time.After(sessionTTL + time.Second):
			t.Fatalf("%s is still present one second after its TTL", key)
		}
	}
}
