package console_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// users of the servers. The reader may look at one bucket and change nothing; the writer may change one branch.
const users = `
accounts {
  APP {
    jetstream: enabled
    users: [
      { user: ada, password: pw-ada }
      { user: bob, password: pw-bob }
      { user: writer, password: pw-writer, permissions: { publish: ["$SYS.REQ.USER.INFO", "$JS.>", "$KV.notes.team.>"] } }
      { user: reader, password: pw-reader, permissions: {
          publish: ["$SYS.REQ.USER.INFO", "$JS.API.STREAM.LIST", "$JS.API.STREAM.INFO.KV_shop", "$JS.API.DIRECT.GET.KV_shop", "$JS.API.DIRECT.GET.KV_shop.>",
            "$JS.API.CONSUMER.*.KV_shop.>", "$JS.API.CONSUMER.CREATE.KV_shop", "$JS.FC.>"]
          subscribe: "_INBOX.>" } }
    ]
  }
  OPS { users: [{ user: sys, password: pw-sys }] }
}
system_account: OPS
`

// manyKeys returns the size of the large bucket, which has several pages and more rows than a browser can lay out.
func manyKeys() int { return effort.Pick(300_000, 1_000_000) }

// TestInBrowser drives the console in Chromium, against a cluster of three processes.
func TestInBrowser(t *testing.T) {
	node, browser := browserTools(t)
	servers := process.NewCluster(t, 3, users)

	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, node, "--test", "--test-reporter=spec", "web/test/console.test.js")
	control := httptest.NewServer(control(servers))
	defer control.Close()
	cmd.Env = append(os.Environ(), "CONSOLE_BROWSER="+browser, "CONSOLE_CONTROL="+control.URL, fmt.Sprint("CONSOLE_KEYS=", manyKeys()), "CONSOLE_WAYS="+ways(t))
	for i, s := range servers {
		cmd.Env = append(cmd.Env, fmt.Sprintf("CONSOLE_%d=http://%s/console/", i, s.HTTP))
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v\n%s", err, out.Bytes())
	}
	t.Logf("%s", out.Bytes())
}

func browserTools(t *testing.T) (node, browser string) {
	node, err := exec.LookPath("node")
	if err != nil {
		needs(t, "node", "install Node.js 20 or later")
	}
	if _, err := os.Stat("web/node_modules/playwright-core"); err != nil {
		needs(t, "internal/monitor/console/web/node_modules", "run: make deps")
	}
	browser = findBrowser()
	if browser == "" {
		needs(t, "Chromium", "on Debian: apt-get install chromium")
	}
	return node, browser
}

func needs(t *testing.T, missing, install string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("%s is missing; %s", missing, install)
	}
	t.Skipf("SKIPPED: %s is missing; %s", missing, install)
}

func findBrowser() string {
	for _, name := range []string{os.Getenv("CHROMIUM"), "chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); name != "" && err == nil {
			return path
		}
	}
	return ""
}

// control serves the requests by which the browser test stops and starts servers and loads many keys.
func control(servers []*process.Server) http.Handler {
	var one sync.Mutex // A server belongs to one goroutine at a time.
	do := func(f func(s *process.Server) error) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			one.Lock()
			defer one.Unlock()
			i, err := strconv.Atoi(r.URL.Query().Get("server"))
			if err == nil {
				err = f(servers[i])
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/kill", do(func(s *process.Server) error { s.Kill(); return nil }))
	mux.HandleFunc("/start", do((*process.Server).Start))
	mux.HandleFunc("/reload", do(func(s *process.Server) error { return s.Signal(syscall.SIGHUP) }))
	mux.HandleFunc("/mistakes", do(func(s *process.Server) error { return makeMistakes(s.URL()) }))
	mux.HandleFunc("/leases", do(func(s *process.Server) error { return makeLeases(s.URL()) }))
	mux.HandleFunc("/overwrite-large", do(func(s *process.Server) error { return withLargeValue(s.URL(), overwriteLarge) }))
	mux.HandleFunc("/check-large", do(func(s *process.Server) error { return withLargeValue(s.URL(), checkLarge) }))
	filled := make(chan error, 1)
	mux.HandleFunc("/fill", do(func(s *process.Server) error {
		go func() { filled <- fill(s.URL()) }()
		return nil
	}))
	mux.HandleFunc("/filled", func(w http.ResponseWriter, _ *http.Request) {
		if err := <-filled; err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	return mux
}

// makeMistakes creates an audited bucket with a retention window, which is correct at revision 254 and wrong afterward.
func makeMistakes(url string) error {
	nc, err := nats.Connect(url, nats.UserInfo("bob", "pw-bob"), nats.Name("deploy"))
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	if err != nil {
		return err
	}
	ctx := context.Background()
	kv, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "config", Metadata: map[string]string{"cleat.audit": "true", "cleat.retain": "24h"}})
	if err != nil {
		return err
	}
	put := func(key, value string) error {
		_, err := kv.PutString(ctx, key, value)
		return err
	}
	for i := range 251 {
		err = errors.Join(err, put("counter", strconv.Itoa(i)))
	}
	err = errors.Join(err, put("db.host", "db1"), put("db.port", "5432"), put("token", "secret"))
	_, wrong := js.PublishMsg(ctx, &nats.Msg{Subject: "$KV.config.db.host", Data: []byte("wrong"), Header: nats.Header{"Cleat-Message": {"<b>migration</b>"}}})
	return errors.Join(err, wrong, kv.Delete(ctx, "db.port"), kv.Purge(ctx, "token"), put("stray", "1"))
}

// makeLeases creates a bucket with a session and two locks that have a waiter: a leased key, and one that the
// server keeps.
func makeLeases(url string) error {
	// The connection stays open as the session's owner. The server closes it when the console ends the session.
	nc, err := nats.Connect(url, nats.UserInfo("bob", "pw-bob"), nats.NoReconnect())
	if err != nil {
		return err
	}
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	if err != nil {
		return err
	}
	ctx := context.Background()
	_, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "services", Metadata: map[string]string{"cleat.ephemeral": "members.>", "cleat.session_ttl": "1h"}})
	if err != nil {
		return err
	}
	var lease struct{ ID string }
	reply, err := nc.Request("$JS.API.CLEAT.LEASE.GRANT.services", fmt.Appendf(nil, `{"ttl":%d}`, time.Hour), time.Minute)
	if err == nil {
		err = json.Unmarshal(reply.Data, &lease)
	}
	for _, m := range []*nats.Msg{
		{Subject: "$KV.services.members.a"},
		{Subject: "$KV.services.primary", Data: []byte("host-a"), Header: nats.Header{"Cleat-Lease": {lease.ID}}},
		{Subject: "$KV.services.primary._cleat.queue", Data: []byte(`["id <b>waiter</b>"]`), Header: nats.Header{"KV-Operation": {"DEL"}}},
	} {
		if err == nil {
			_, err = js.PublishMsg(ctx, m)
		}
	}
	for _, id := range []string{"holder", "waiter"} {
		if err == nil {
			_, err = nc.Request("$JS.API.CLEAT.LOCK.ACQUIRE.services.report", fmt.Appendf(nil, `{"id":%q,"ttl":%d}`, id, time.Hour), time.Minute)
		}
	}
	return err
}

// withLargeValue calls f with the bucket of makeMistakes and a value of max_payload bytes.
func withLargeValue(url string, f func(kv nats.KeyValue, value []byte) error) error {
	nc, err := nats.Connect(url, nats.UserInfo("bob", "pw-bob"))
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := nc.JetStream(nats.MaxWait(time.Minute))
	if err != nil {
		return err
	}
	kv, err := js.KeyValue("config")
	if err != nil {
		return err
	}
	return f(kv, bytes.Repeat([]byte("0123456"), int(nc.MaxPayload()))[:nc.MaxPayload()])
}

func overwriteLarge(kv nats.KeyValue, value []byte) error {
	_, err := kv.Put("large", value)
	_, wrong := kv.PutString("large", "wrong")
	return errors.Join(err, wrong)
}

func checkLarge(kv nats.KeyValue, value []byte) error {
	e, err := kv.Get("large")
	if err == nil && !bytes.Equal(e.Value(), value) {
		err = fmt.Errorf("the value has %d bytes and differs from the original", len(e.Value()))
	}
	return err
}

// fill makes a bucket with more keys than a page could hold, and an audited one.
func fill(url string) error {
	nc, err := nats.Connect(url, nats.UserInfo("ada", "pw-ada"), nats.Name("loader"))
	if err != nil {
		return err
	}
	defer nc.Close()
	const pending = 10_000
	js, err := jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(2*pending))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	if _, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "many", Storage: jetstream.MemoryStorage}); err != nil {
		return err
	}
	for i := range manyKeys() {
		if _, err := js.PublishAsync(fmt.Sprintf("$KV.many.users.r%02d.u%07d", i%50, i), []byte(strconv.Itoa(i))); err != nil {
			return err
		}
		if i%pending == pending-1 {
			select {
			case <-js.PublishAsyncComplete():
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	if _, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "audited", Metadata: map[string]string{"cleat.audit": "true"}}); err != nil {
		return err
	}
	_, err = js.PublishMsg(ctx, &nats.Msg{Subject: "$KV.audited.k", Header: nats.Header{"Cleat-Message": {"<b>initial</b>"}}})
	return err
}
