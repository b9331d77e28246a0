package node

import (
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

const initDefaults = `
	kv { buckets: [{ match: "ttl_*", keep_ttl: true }, { match: "*", retain: 24h, audit: true, compact_after: 24h }] }
`

// withQuota runs a test on a server with initDefaults, in an account with the given max_file.
func withQuota(t *testing.T, maxFile string, test func(*testing.T, *testCluster, jetstream.JetStream)) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.start(1, monitored+initDefaults+"accounts { A { users: [{user: a, password: a}], jetstream { max_file: "+maxFile+" } } }\nno_auth_user: a", 1)
		time.Sleep(10 * time.Second)
		_, js := c.connect(1)
		test(t, c, js)
	})
}

func bucketInfo(t *testing.T, js jetstream.JetStream, bucket string) *api.StreamInfo {
	t.Helper()
	info := new(api.StreamInfo)
	m, err := js.Conn().Request("$JS.API.STREAM.INFO.KV_"+bucket, nil, time.Second)
	if err != nil || api.DecodeLenient(m.Data, info) != nil {
		t.Fatal(m, err)
	}
	return info
}

func declare(t *testing.T, js jetstream.JetStream, cfg jetstream.KeyValueConfig) jetstream.KeyValue {
	t.Helper()
	b, err := js.CreateOrUpdateKeyValue(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestDefaultWindowFollowsTheBucketsLimit(t *testing.T) {
	withQuota(t, "-1", func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
		for _, step := range []struct {
			bucket   string
			limit    int64
			metadata map[string]string
			want     string
		}{
			{"b", 1000, nil, "4000"},
			{"b", 2000, nil, "8000"},
			{"b", 500, nil, "8000"},
			{"b", -1, nil, "1073741824"},
			{"b", 500, map[string]string{api.MetadataRetainBytes: "2000"}, "2000"},
			{"b", 9000, nil, "2000"},
			{"explicit", 1000, map[string]string{api.MetadataRetain: "24h"}, ""},
			{"explicit", 2000, nil, ""},
			{"off", 1000, nil, "4000"},
			{"off", 2000, map[string]string{api.MetadataRetain: ""}, ""},
		} {
			declare(t, js, jetstream.KeyValueConfig{Bucket: step.bucket, MaxBytes: step.limit, Metadata: step.metadata})
			if got := bucketInfo(t, js, step.bucket).Config.Metadata; got[api.MetadataRetainBytes] != step.want {
				t.Errorf("%+v: the metadata is %v", step, got)
			}
		}
	})
}

func TestRewriteOfFullBucketStaysInDefaultWindow(t *testing.T) {
	for _, cfg := range []jetstream.KeyValueConfig{
		{Bucket: "file"},
		{Bucket: "memory", Storage: jetstream.MemoryStorage},
		{Bucket: "rocksdb", Metadata: map[string]string{api.MetadataStorage: api.StorageRocksDB}},
	} {
		withQuota(t, "128KB", func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
			for _, cfg.MaxBytes = range []int64{2 << 10, 24 << 10} {
				b, keys := declare(t, js, cfg), 0
				for ; bucketInfo(t, js, cfg.Bucket).State.Bytes < uint64(cfg.MaxBytes)-400; keys++ {
					if _, err := b.Put(t.Context(), strconv.Itoa(keys), nil); err != nil {
						t.Fatal(err)
					}
				}
				before := bucketInfo(t, js, cfg.Bucket).State.LastSeq
				for key := range keys {
					if _, err := b.Put(t.Context(), strconv.Itoa(key), nil); err != nil {
						t.Fatal(err)
					}
				}
				if w := bucketInfo(t, js, cfg.Bucket).Window; w.OldestRevision > before || w.MaxBytes <= 0 || w.MaxBytes > 4*cfg.MaxBytes {
					t.Errorf("%s with %d bytes: the window is %+v after a rewrite at revision %d", cfg.Bucket, cfg.MaxBytes, w, before)
				}
			}
		})
	}
}

func TestDefaultWindowsShareAQuota(t *testing.T) {
	withQuota(t, "2MB", func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
		for i := range 10 {
			b := declare(t, js, jetstream.KeyValueConfig{Bucket: fmt.Sprint("b", i)})
			for range 80 {
				if _, err := b.Put(t.Context(), "k", make([]byte, 8<<10)); err != nil {
					t.Fatalf("bucket %d: %v", i, err)
				}
			}
		}
	})
}

func TestDefaultsYieldToTheRequest(t *testing.T) {
	withQuota(t, "-1", func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
		ctx := t.Context()
		declare(t, js, jetstream.KeyValueConfig{Bucket: "b"})
		origin, err := js.Stream(ctx, "KV_b")
		if err != nil {
			t.Fatal(err)
		}
		mirror, protected := origin.CachedInfo().Config, origin.CachedInfo().Config
		mirror.Name, mirror.Subjects, mirror.Mirror = "KV_copy", nil, &jetstream.StreamSource{Name: "KV_b"}
		protected.DenyPurge, protected.AllowRollup = true, false
		copied := protected
		copied.Name, copied.Subjects = "KV_c", []string{"$KV.c.>"}
		for _, cfg := range []jetstream.StreamConfig{mirror, mirror, copied, {Name: "KV_d", DenyPurge: true}, {Name: "KV_ttl_e", DenyPurge: true}} {
			if s, err := js.CreateStream(ctx, cfg); err != nil || s.CachedInfo().Config.DenyPurge != cfg.DenyPurge {
				t.Errorf("%s was not created as requested: %v", cfg.Name, err)
			}
		}
		delete(protected.Metadata, api.MetadataRetain) // The server's bound must not stand in the way.
		if _, err := js.UpdateStream(ctx, protected); err != nil {
			t.Error(err)
		}
		wantSettings(t, js, "b", map[string]string{api.MetadataAudit: "true"})

		if _, err := js.UpdateStream(ctx, protected); err == nil {
			t.Error("compaction was accepted for a bucket with deny_purge")
		}
		mirror.Name, mirror.Metadata = "KV_audited", map[string]string{api.MetadataAudit: "true"}
		if _, err := js.CreateStream(ctx, mirror); err == nil {
			t.Error("audit was accepted for a mirror")
		}
	})
}

func TestQuotaIsReportedBeforeItIsReached(t *testing.T) {
	withQuota(t, "1000000", func(t *testing.T, c *testCluster, js jetstream.JetStream) {
		b := declare(t, js, jetstream.KeyValueConfig{Bucket: "b", Metadata: map[string]string{api.MetadataRetain: "1h"}})
		for range 17 {
			if _, err := b.Put(t.Context(), "k", make([]byte, 50_000)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(10 * time.Second)
		c.expectPage(1, "/healthz?details=true", 200, "account A uses 85% of its file storage quota")
		c.expectPage(1, "/metrics", 200, `storage_quota_used_ratio{account="A"`, `storage="file",tier=""} 0.85`)
		c.expectPage(1, "/jsz?accounts=1", 200, `"reserved_storage": 1000000`)
	})
}
