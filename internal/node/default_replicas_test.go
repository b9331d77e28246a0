package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

const storing = "jetstream { store_dir: \"/data\" }\n"

// onHandWritten runs a test on three servers that have the built-in replica default, unless config sets min_replicas.
func onHandWritten(t *testing.T, config string, test func(*testing.T, *testCluster, jetstream.JetStream)) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.minReplicas = 0
		for i := 1; i <= 3; i++ {
			c.start(i, config, 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		_, js := c.connect(1)
		test(t, c, js)
	})
}

// wantReplicas checks the count that stream info reports for a bucket, and the one that a list and our tools report.
func wantReplicas(t *testing.T, js jetstream.JetStream, bucket string, reported, stored int) {
	t.Helper()
	time.Sleep(5 * time.Second) // for a change of the count to end
	info, listed, note := bucketInfo(t, js, bucket), 0, ""
	for s := range js.ListStreams(t.Context()).Info() {
		if s.Config.Name == "KV_"+bucket {
			listed = s.Config.Replicas
		}
	}
	if reported != stored {
		note = fmt.Sprint(stored)
	}
	if c := info.Config; c.Replicas != reported || c.Metadata[api.MetadataReplicas] != note || c.Metadata[api.MetadataReplicasAsked] != "" {
		t.Errorf("%s: info has %d replicas and metadata %v, want %d of %d", bucket, c.Replicas, c.Metadata, reported, stored)
	}
	b, err := natskv.Open(t.Context(), js, bucket)
	if err != nil {
		t.Fatal(err)
	}
	if members := len(info.Cluster.Replicas) + 1; members != stored || listed != stored || b.Info.Config.Replicas != stored {
		t.Errorf("%s: it has %d replicas, a list shows %d and natskv %d, want %d", bucket, members, listed, b.Info.Config.Replicas, stored)
	}
}

func TestNewBucketGetsThreeReplicas(t *testing.T) {
	onHandWritten(t, storing, func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
		exact := map[string]string{api.MetadataReplicasAsked: ""}
		for _, step := range []struct {
			cfg              jetstream.KeyValueConfig
			reported, stored int
		}{
			{jetstream.KeyValueConfig{Bucket: "b"}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "b", History: 5}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "b", Replicas: 3}, 3, 3},
			{jetstream.KeyValueConfig{Bucket: "b"}, 3, 3},
			{jetstream.KeyValueConfig{Bucket: "b", Metadata: exact}, 1, 1},
			{jetstream.KeyValueConfig{Bucket: "b", Replicas: 3, Metadata: exact}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "b", Metadata: map[string]string{api.MetadataReplicasAsked: "1"}}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "lowered"}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "lowered", Metadata: exact}, 1, 1},
			{jetstream.KeyValueConfig{Bucket: "exact", Metadata: exact}, 1, 1},
			{jetstream.KeyValueConfig{Bucket: "exact", History: 2}, 1, 1},
			{jetstream.KeyValueConfig{Bucket: "two", Replicas: 2}, 2, 2},
			{jetstream.KeyValueConfig{Bucket: "source", Sources: []*jetstream.StreamSource{{Name: "b"}}}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "mirror", Mirror: &jetstream.StreamSource{Name: "b"}}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "memory", Storage: jetstream.MemoryStorage}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "limited", MaxBytes: 1 << 20}, 1, 3},
			{jetstream.KeyValueConfig{Bucket: "placed", Placement: &jetstream.Placement{Cluster: "C"}}, 1, 3},
		} {
			declare(t, js, step.cfg)
			wantReplicas(t, js, step.cfg.Bucket, step.reported, step.stored)
		}
		for name, more := range map[string]string{"KV_queue": `"retention":"workqueue"`, "KV_async": `"persist_mode":"async"`, "plain": `"max_msgs":1`} {
			body := fmt.Sprintf(`{"name":%q,"num_replicas":1,%s}`, name, more)
			if r := request[api.StreamCreateResponse](t, js.Conn(), "$JS.API.STREAM.CREATE."+name, body); r.Error != nil || len(r.Cluster.Replicas) > 0 {
				t.Errorf("%s: %+v", name, r)
			}
		}
	})
}

func TestRepeatedCreateOpensRaisedBucket(t *testing.T) {
	onHandWritten(t, storing, func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
		for _, cfg := range []jetstream.KeyValueConfig{{}, {}, {Replicas: 3}, {Replicas: 3, Metadata: map[string]string{api.MetadataReplicasAsked: ""}}} {
			cfg.Bucket = "b"
			if _, err := js.CreateKeyValue(t.Context(), cfg); err != nil {
				t.Fatalf("%+v: %v", cfg, err)
			}
			wantReplicas(t, js, "b", 1, 3)
		}
		if _, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b", Replicas: 2}); !errors.Is(err, jetstream.ErrBucketExists) {
			t.Errorf("a create with another count: %v", err)
		}
	})
}

// A bucket that fits only with one replica gets one.
func TestDefaultReplicasRefuseNoBucket(t *testing.T) {
	for name, config := range map[string]string{
		"quota":     storing + "accounts { A { users: [{user: a, password: a}], jetstream { max_file: 1G } } }\nno_auth_user: a",
		"ha_assets": `jetstream { store_dir: "/data", limits { max_ha_assets: 1 } }`,
		"minimum":   storing + "kv { min_replicas: 1 }",
	} {
		t.Run(name, func(t *testing.T) {
			onHandWritten(t, config, func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
				declare(t, js, jetstream.KeyValueConfig{Bucket: "first"})
				declare(t, js, jetstream.KeyValueConfig{Bucket: "b", MaxBytes: 600 << 20})
				wantReplicas(t, js, "b", 1, 1)
				if reason := bucketInfo(t, js, "b").Config.Metadata[api.MetadataReplicasReason]; (reason == "") != (name == "minimum") {
					t.Errorf("the reason is %q", reason)
				}
			})
		})
	}
	t.Run("zones", func(t *testing.T) {
		onHandWritten(t, "server_tags: [\"az:1\"]\njetstream { store_dir: \"/data\", unique_tag: \"az:\" }", func(t *testing.T, c *testCluster, js jetstream.JetStream) {
			declare(t, js, jetstream.KeyValueConfig{Bucket: "b"})
			wantReplicas(t, js, "b", 1, 1)
			if !strings.Contains(c.logged(), "Created a bucket with one replica") {
				t.Error("there is no warning")
			}
		})
	})
}

func TestDefaultReplicasUseTheAccountsTiers(t *testing.T) {
	ample, small := jwt.JetStreamLimits{DiskStorage: 1 << 30, Streams: -1}, jwt.JetStreamLimits{DiskStorage: 1 << 10, Streams: -1}
	for name, c := range map[string]struct {
		tiers jwt.JetStreamTieredLimits
		want  int
	}{
		"both":       {jwt.JetStreamTieredLimits{"R1": ample, "R3": ample}, 3},
		"only three": {jwt.JetStreamTieredLimits{"R3": ample}, 3},
		"only one":   {jwt.JetStreamTieredLimits{"R1": ample}, 1},
		"small":      {jwt.JetStreamTieredLimits{"R1": ample, "R3": small}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conf, user := tieredAccount(t, c.tiers)
				servers := newTestCluster(t)
				servers.minReplicas = 0
				for i := 1; i <= 3; i++ {
					servers.start(i, storing+conf, 1, 2, 3)
				}
				time.Sleep(10 * time.Second)
				_, js := servers.connect(1, user)
				for history := range uint8(2) {
					declare(t, js, jetstream.KeyValueConfig{Bucket: "b", History: history + 1, MaxBytes: 1 << 20})
					wantReplicas(t, js, "b", 1, c.want)
				}
			})
		})
	}
}

func TestUpdateThatAsksForOneReplicaUnderAMinimum(t *testing.T) {
	for minimum, want := range map[int]int{1: 1, 2: 3} {
		t.Run(fmt.Sprint(minimum), func(t *testing.T) {
			onHandWritten(t, fmt.Sprintf("%skv { min_replicas: %d }", storing, minimum), func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
				declare(t, js, jetstream.KeyValueConfig{Bucket: "b", Replicas: 3})
				declare(t, js, jetstream.KeyValueConfig{Bucket: "b"})
				wantReplicas(t, js, "b", want, want)
			})
		})
	}
}

func TestFirstBucketOfNewClusterGetsThreeReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.minReplicas = 0
		for i := 1; i <= 3; i++ {
			c.start(i, storing, 1, 2, 3)
		}
		for range 10_000 {
			time.Sleep(time.Millisecond)
			nc, err := nats.Connect("nats://10.0.0.1:4222", nats.SetCustomDialer(dialer{c.wires}), nats.NoReconnect())
			if err != nil {
				continue
			}
			js, _ := jetstream.New(nc)
			_, err = js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"})
			nc.Close()
			if err == nil {
				break
			}
		}
		_, js := c.connect(1)
		wantReplicas(t, js, "b", 1, 3)
	})
}

// A program without the admin grant may declare the count that the bucket really has.
func TestDeclarationOfRealReplicaCount(t *testing.T) {
	const users = `authorization { users: [{user: admin, password: pw}, {user: app, password: pw, kv: [{bucket: b, allow: [read, write]}]}] }
		no_auth_user: admin`
	onHandWritten(t, storing+"kv { min_replicas: 3 }\n"+users, func(t *testing.T, c *testCluster, js jetstream.JetStream) {
		declare(t, js, jetstream.KeyValueConfig{Bucket: "b"})
		_, app := c.connect(2, nats.UserInfo("app", "pw"))
		for replicas := 1; replicas <= 3; replicas++ {
			declare(t, app, jetstream.KeyValueConfig{Bucket: "b", Replicas: replicas})
		}
		wantReplicas(t, js, "b", 1, 3)
	})
}

func TestRaisedAsyncBucketIsDeclaredAgain(t *testing.T) {
	onHandWritten(t, storing+"kv { min_replicas: 3 }", func(t *testing.T, _ *testCluster, js jetstream.JetStream) {
		cfg := jetstream.StreamConfig{Name: "KV_b", Subjects: []string{"$KV.b.>"}, MaxMsgsPerSubject: 1, PersistMode: jetstream.AsyncPersistMode}
		for range 2 {
			if _, err := js.CreateStream(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := js.UpdateStream(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		wantReplicas(t, js, "b", 1, 3)
	})
}

// applyAsTerraform does what the JetStream provider up to 0.2.1 does for a bucket resource. It replaces a bucket whose
// replica count differs from its file, and otherwise writes its other settings into the configuration that it has read.
func applyAsTerraform(t *testing.T, js jetstream.JetStream, file jetstream.KeyValueConfig) {
	t.Helper()
	ctx := t.Context()
	s, err := js.Stream(ctx, "KV_"+file.Bucket)
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		_, err = js.CreateKeyValue(ctx, file)
	case err != nil:
	case s.CachedInfo().Config.Replicas != file.Replicas:
		err = js.DeleteKeyValue(ctx, file.Bucket)
		applyAsTerraform(t, js, file)
	case s.CachedInfo().Config.MaxMsgsPerSubject != int64(file.History):
		cfg := s.CachedInfo().Config
		cfg.MaxMsgsPerSubject = int64(file.History)
		_, err = js.UpdateStream(ctx, cfg)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// controller does what the Kubernetes controller does for a KeyValue resource. It stores the configuration that the server
// reports, and updates the bucket if that or the resource has changed since.
type controller struct {
	spec    jetstream.KeyValueConfig
	stored  string
	updates int
}

func (k *controller) reconcile(t *testing.T, js jetstream.JetStream, spec jetstream.KeyValueConfig) {
	t.Helper()
	state := func() string {
		s, err := js.Stream(t.Context(), "KV_"+spec.Bucket)
		if err != nil {
			return ""
		}
		text, _ := json.Marshal(s.CachedInfo().Config)
		return string(text)
	}
	var err error
	switch now := state(); {
	case now == "":
		_, err = js.CreateKeyValue(t.Context(), spec)
	case now != k.stored || !reflect.DeepEqual(spec, k.spec):
		k.updates++
		_, err = js.UpdateKeyValue(t.Context(), spec)
	}
	if err != nil {
		t.Fatal(err)
	}
	k.spec, k.stored = spec, state()
}

func TestDeclarativeToolsKeepRaisedBucket(t *testing.T) {
	for name, config := range map[string]string{"default": "", "minimum": "kv { min_replicas: 3 }"} {
		t.Run(name, func(t *testing.T) {
			onHandWritten(t, storing+config, func(t *testing.T, c *testCluster, js jetstream.JetStream) {
				var k controller
				for i, history := range []uint8{1, 1, 5, 5, 5} {
					_, through := c.connect(1 + i%3)
					applyAsTerraform(t, through, jetstream.KeyValueConfig{Bucket: "terraform", Replicas: 1, History: history})
					k.reconcile(t, through, jetstream.KeyValueConfig{Bucket: "kubernetes", Replicas: 1, History: history})
					for _, bucket := range []string{"terraform", "kubernetes"} {
						if ack, err := js.Publish(t.Context(), fmt.Sprint("$KV.", bucket, ".k", i), nil); err != nil || ack.Sequence != uint64(i+1) {
							t.Fatalf("%s was replaced in run %d: %+v, %v", bucket, i, ack, err)
						}
						wantReplicas(t, js, bucket, 1, 3)
						if got := bucketInfo(t, js, bucket).Config.MaxMsgsPerSubject; got != int64(history) {
							t.Errorf("%s has a history of %d in run %d", bucket, got, i)
						}
					}
				}
				if k.updates != 1 {
					t.Errorf("the controller has made %d updates for one change", k.updates)
				}
			})
		})
	}
}
