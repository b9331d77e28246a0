package node

import (
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// wantSettings checks a bucket's metadata, and returns its configuration.
func wantSettings(t *testing.T, js jetstream.JetStream, bucket string, want map[string]string) jetstream.StreamConfig {
	t.Helper()
	s, err := js.Stream(t.Context(), "KV_"+bucket)
	if err != nil {
		t.Fatal(err)
	}
	cfg := s.CachedInfo().Config
	if got := api.WithoutServerMetadata(cfg.Metadata); !maps.Equal(got, want) {
		t.Errorf("bucket %s has the metadata %v, want %v", bucket, got, want)
	}
	return cfg
}

func TestProgramsInheritTheOperatorsSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := startThree(t, 1, 2, 3), t.Context()
		program := jetstream.KeyValueConfig{Bucket: "b", Metadata: map[string]string{"own": "x"}}
		c.createWithKey(1, program)
		_, operator := c.connect(1)
		_, js := c.connect(2)
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		cfg := wantSettings(t, operator, "b", program.Metadata)
		want := map[string]string{"own": "x", api.MetadataRetain: "1h", api.MetadataRetainBytes: "100000", api.MetadataAudit: "true",
			api.MetadataKeepTTL: "true", api.MetadataEphemeral: "e.>", api.MetadataSessionTTL: "5s", api.MetadataResume: "strict"}
		maps.Copy(cfg.Metadata, want)
		cfg.SubjectDeleteMarkerTTL, cfg.AllowAtomicPublish = time.Second, true
		must(operator.UpdateStream(ctx, cfg))

		must(js.CreateKeyValue(ctx, program))
		must(js.CreateOrUpdateKeyValue(ctx, program))
		if cfg = wantSettings(t, js, "b", want); cfg.SubjectDeleteMarkerTTL != time.Second || !cfg.AllowMsgTTL || !cfg.AllowAtomicPublish {
			t.Errorf("the configuration is %+v", cfg)
		}

		// An empty value removes a setting, with those that refine it.
		program.Metadata[api.MetadataRetain] = ""
		if _, err := js.CreateKeyValue(ctx, program); err == nil {
			t.Error("a create that names another value succeeded")
		}
		must(js.UpdateKeyValue(ctx, program))
		delete(want, api.MetadataRetain)
		delete(want, api.MetadataRetainBytes)
		cfg = wantSettings(t, js, "b", want)

		// A sender that has read the configuration removes by omission, except auditing.
		maps.DeleteFunc(cfg.Metadata, func(key, _ string) bool { return api.IsSetting(key) })
		cfg.SubjectDeleteMarkerTTL, cfg.AllowAtomicPublish = 0, false
		must(js.UpdateStream(ctx, cfg))
		if cfg = wantSettings(t, js, "b", map[string]string{"own": "x", api.MetadataAudit: "true"}); cfg.AllowAtomicPublish {
			t.Error("transactions are still enabled")
		}
		if want := `stream=KV_b settings="cleat.retain=1h cleat.retain_bytes=100000"`; strings.Count(c.logged(), want) != 1 {
			t.Errorf("the log does not have exactly one %s", want)
		}
		if want := ` subject_delete_marker_ttl=1s"`; strings.Count(c.logged(), want) != 1 {
			t.Errorf("the log does not have exactly one %s", want)
		}

		cfg.Metadata[api.MetadataRestoring] = "parts"
		if _, err := js.UpdateStream(ctx, cfg); err == nil {
			t.Error("a client marked a bucket as restoring")
		}
	})
}

// An update that is in flight during an operator's edit inherits from that edit, and so cannot undo it.
func TestConcurrentUpdateKeepsAnEdit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := startThree(t, 1, 2, 3), t.Context()
		c.createWithKey(1, jetstream.KeyValueConfig{Bucket: "b"})
		var clients []jetstream.JetStream
		for i := range 6 {
			_, js := c.connect(i%3 + 1)
			clients = append(clients, js)
		}
		for round, retain := range []string{"1h", "2h", "", "3h", "", "4h"} {
			var updates sync.WaitGroup
			for i, js := range clients {
				updates.Go(func() {
					cfg := jetstream.KeyValueConfig{Bucket: "b", Description: fmt.Sprint(i % 2)}
					if i == round {
						cfg.Metadata = map[string]string{api.MetadataRetain: retain}
					}
					if _, err := js.UpdateKeyValue(ctx, cfg); err != nil {
						t.Error(err)
					}
				})
			}
			updates.Wait()
			want := map[string]string{api.MetadataRetain: retain}
			if retain == "" {
				want = nil
			}
			wantSettings(t, clients[0], "b", want)
		}
	})
}

func TestBucketDefaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.start(1, storeInData+`
			kv { buckets: [{ match: "tmp_*" }, { match: "*", retain: 24h, retain_bytes: 1MB, audit: true, keep_ttl: true }] }`, 1)
		time.Sleep(10 * time.Second)
		_, js := c.connect(1)
		kept := func(more ...string) map[string]string {
			m := map[string]string{api.MetadataAudit: "true", api.MetadataKeepTTL: "true"}
			for i := 0; i < len(more); i += 2 {
				m[more[i]] = more[i+1]
			}
			return m
		}
		for _, b := range []struct {
			cfg  jetstream.KeyValueConfig
			want map[string]string
		}{
			{jetstream.KeyValueConfig{Bucket: "tmp_1"}, nil},
			{jetstream.KeyValueConfig{Bucket: "b"}, kept(api.MetadataRetain, "24h", api.MetadataRetainBytes, "1048576")},
			{jetstream.KeyValueConfig{Bucket: "own", Metadata: map[string]string{api.MetadataRetain: "1h"}}, kept(api.MetadataRetain, "1h", api.MetadataRetainBytes, "1048576")},
			{jetstream.KeyValueConfig{Bucket: "small", Metadata: map[string]string{api.MetadataRetainBytes: "4096"}}, kept(api.MetadataRetain, "24h", api.MetadataRetainBytes, "4096")},
			{jetstream.KeyValueConfig{Bucket: "off", Metadata: map[string]string{api.MetadataRetain: ""}}, kept()},
			{jetstream.KeyValueConfig{Bucket: "copy", Mirror: &jetstream.StreamSource{Name: "b"}}, map[string]string{api.MetadataRetain: "24h", api.MetadataRetainBytes: "1048576"}},
		} {
			for range 2 {
				if _, err := js.CreateKeyValue(t.Context(), b.cfg); err != nil {
					t.Fatalf("%s: %v", b.cfg.Bucket, err)
				}
			}
			wantSettings(t, js, b.cfg.Bucket, b.want)
		}
	})
}

func TestAccountOverItsQuotaIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const account = "accounts { A { users: [{user: a, password: a}], jetstream { max_file: %s } } }\nno_auth_user: a"
		c := newTestCluster(t)
		c.start(1, monitored+strings.Replace(account, "%s", "1MB", 1), 1)
		time.Sleep(10 * time.Second)
		if _, err := c.createWithKey(1, jetstream.KeyValueConfig{Bucket: "b"}).Put(t.Context(), "k", make([]byte, 500<<10)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		c.stop(1)
		c.start(1, monitored+strings.Replace(account, "%s", "100KB", 1), 1)
		time.Sleep(20 * time.Second)
		c.expectPage(1, "/healthz?details=true", 200, "account A is over its storage quota")
		if n := strings.Count(c.logged(), "Account is over its storage quota"); n != 1 {
			t.Errorf("logged %d times", n)
		}
	})
}
