package node

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/config"
)

const grantedUsers = `authorization { users: [{user: admin, password: pw}
	{user: wide, password: pw, kv: [{bucket: shop, allow: read}], permissions: {publish: ">", subscribe: "_INBOX.>"}}
	{user: listener, password: pw, kv: [{bucket: shop, allow: read}], permissions: {publish: "orders.>", subscribe: "changes.>"}}
	{user: plain, password: pw, kv: [{bucket: shop, allow: read}]}] }
`

func TestDefaultOfExclusiveGrantsIsReported(t *testing.T) {
	for setting, want := range map[string]string{"": "opens no buckets", "exclusive_grants: true": "", "exclusive_grants: false": "beyond its grants"} {
		path := filepath.Join(t.TempDir(), "server.conf")
		if err := os.WriteFile(path, []byte(storing+grantedUsers+"kv { "+setting+" }"), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := config.Load(&config.Flags{ConfigFile: path})
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(Warnings(c), "\n")
		if strings.Contains(got, `user "wide"`) != (want != "") || !strings.Contains(got, want) || strings.Contains(got, "listener") || strings.Contains(got, `"plain"`) {
			t.Errorf("%q: the warnings are %q", setting, got)
		}
	}
}

func TestGrantsAreExclusiveByDefault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.startStandalone(1, storing+grantedUsers)
		time.Sleep(time.Second)
		_, admin := c.connect(1, nats.UserInfo("admin", "pw"))
		for _, name := range []string{"shop", "payroll"} {
			declare(t, admin, jetstream.KeyValueConfig{Bucket: name, RePublish: &jetstream.RePublish{Source: ">", Destination: "changes.>"}})
		}
		_, wide := c.connect(1, nats.UserInfo("wide", "pw"))
		if _, err := wide.KeyValue(t.Context(), "shop"); err != nil {
			t.Error(err)
		}
		if wide.DeleteKeyValue(t.Context(), "payroll") == nil {
			t.Error("a user has deleted a bucket without a grant")
		}
		c.stop(1)
		c.startStandalone(1, storing+grantedUsers)
		time.Sleep(5 * time.Second)
		if log := c.logged(); strings.Count(log, "receives no republished keys") != 1 || !strings.Contains(log, "stream=KV_payroll user=listener") {
			t.Error("the log does not name just the user who loses republished keys")
		}
	})
}

func TestLostMemoryBucketIssuesHigherRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		var last uint64
		for start := range 3 {
			c.startStandalone(1, storing)
			time.Sleep(time.Second)
			_, js := c.connect(1)
			revision, err := declare(t, js, jetstream.KeyValueConfig{Bucket: "b", Storage: jetstream.MemoryStorage}).Put(t.Context(), "k", nil)
			if err != nil || revision <= last || revision >= 1<<53 || start == 0 && revision != 1 {
				t.Fatalf("start %d: revision %d follows %d: %v", start, revision, last, err)
			}
			last = revision
			c.stop(1)
		}
	})
}

func TestMonitoringPortShowsNoWatchedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.startStandalone(1, monitored)
		time.Sleep(time.Second)
		_, js := c.connect(1)
		b := declare(t, js, jetstream.KeyValueConfig{Bucket: "b"})
		for _, keys := range [][]string{{"s3cr3t"}, {"a", "s3cr3t"}} {
			w, err := b.WatchFiltered(t.Context(), keys)
			if err != nil {
				t.Fatal(err)
			}
			defer w.Stop()
		}
		client := c.httpClient()
		r, err := client.Get("http://10.0.0.1:8222/jsz?consumers=1&config=1")
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()
		page, err := io.ReadAll(r.Body)
		if text := string(page); err != nil || strings.Contains(text, "s3cr3t") || strings.Count(text, `"stream_name"`) != 2 {
			t.Errorf("%v: %s", err, text)
		}
	})
}
