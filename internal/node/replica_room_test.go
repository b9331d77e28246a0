package node

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/effort"
)

const twoAccounts = `
accounts { A { jetstream: enabled, users: [{user: a, password: a}] }, B { jetstream: enabled, users: [{user: b, password: b}] } }
no_auth_user: a`

// onLimited runs a test on one server for each limit, which is both its max_file and its max_mem.
func onLimited(t *testing.T, limits []int, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		c.minReplicas = 0
		for i, limit := range limits {
			c.start(i+1, fmt.Sprintf(`jetstream { store_dir: "/data", max_file: %d, max_mem: %[1]d }`, limit)+twoAccounts, 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		test(t, c)
	})
}

// exactly returns the configuration of a bucket whose count an operator has chosen.
func exactly(bucket string, replicas int, storage jetstream.StorageType, tags ...string) jetstream.KeyValueConfig {
	cfg := jetstream.KeyValueConfig{Bucket: bucket, Replicas: replicas, Storage: storage, Metadata: map[string]string{api.MetadataReplicasAsked: ""}}
	if len(tags) > 0 {
		cfg.Placement = &jetstream.Placement{Tags: tags}
	}
	return cfg
}

func putKilobytes(t *testing.T, js jetstream.JetStream, bucket string, kilobytes int) {
	t.Helper()
	for i := range kilobytes / 10 {
		if _, err := js.Publish(t.Context(), fmt.Sprint("$KV.", bucket, ".k", i), make([]byte, 10_000)); err != nil {
			t.Fatalf("put %d into %s: %v", i, bucket, err)
		}
	}
}

// serversOf returns the servers of a bucket, its leader first.
func serversOf(t *testing.T, js jetstream.JetStream, bucket string) []string {
	t.Helper()
	cluster := bucketInfo(t, js, bucket).Cluster
	names := []string{cluster.Leader}
	for _, p := range cluster.Replicas {
		names = append(names, p.Name)
	}
	return names
}

func TestFullServerGetsNoDefaultReplica(t *testing.T) {
	for _, storage := range []jetstream.StorageType{jetstream.FileStorage, jetstream.MemoryStorage} {
		t.Run(storage.String(), func(t *testing.T) {
			onLimited(t, []int{1e8, 1e8, 1e6}, func(t *testing.T, c *testCluster) {
				_, js := c.connect(1)
				declare(t, js, exactly("local", 1, storage, "n3"))
				putKilobytes(t, js, "local", 920)
				for i := range 3 {
					_, through := c.connect(i + 1)
					cfg := jetstream.KeyValueConfig{Bucket: fmt.Sprint("b", i), Storage: storage}
					declare(t, through, cfg)
					if _, err := js.CreateKeyValue(t.Context(), cfg); err != nil {
						t.Fatal(err)
					}
					declare(t, js, cfg)
					reason := bucketInfo(t, js, cfg.Bucket).Config.Metadata[api.MetadataReplicasReason]
					if on := serversOf(t, js, cfg.Bucket); len(on) != 1 || on[0] == "n3" || !strings.Contains(reason, "no room for another replica on n3") {
						t.Errorf("%s is on %v, because %q", cfg.Bucket, on, reason)
					}
					// A count is obeyed, but the full server does not lead.
					declare(t, through, jetstream.KeyValueConfig{Bucket: fmt.Sprint("three", i), Storage: storage, Replicas: 3})
					if on := serversOf(t, js, fmt.Sprint("three", i)); len(on) != 3 || on[0] == "n3" {
						t.Errorf("a bucket with three replicas is on %v", on)
					}
				}
				if n := strings.Count(c.logged(), "Created a bucket with one replica"); n != 3 {
					t.Errorf("the log has %d warnings", n)
				}
				if err := js.DeleteKeyValue(t.Context(), "local"); err != nil {
					t.Fatal(err)
				}
				declare(t, js, exactly("b0", 3, storage))
				wantReplicas(t, js, "b0", 1, 3)
				if reason := bucketInfo(t, js, "b0").Config.Metadata[api.MetadataReplicasReason]; reason != "" {
					t.Errorf("after a raise, the bucket still has the reason %q", reason)
				}
			})
		})
	}
}

func TestSizeLimitMustFitEachServersOwnLimit(t *testing.T) {
	for _, limits := range [][]int{{1e8, 1e8, 1e6}, {1e8, 1e8, 0}, {1e8, 1e8, 1e6, 1e8}} {
		t.Run(fmt.Sprint(limits), func(t *testing.T) {
			onLimited(t, limits, func(t *testing.T, c *testCluster) {
				for i := range limits {
					_, js := c.connect(i + 1)
					bucket, want := fmt.Sprint("b", i), map[int]int{3: 1, 4: 3}[len(limits)]
					declare(t, js, jetstream.KeyValueConfig{Bucket: bucket, MaxBytes: 1e7})
					if on := serversOf(t, js, bucket); len(on) != want || slices.Contains(on, "n3") {
						t.Errorf("through n%d, the bucket got the servers %v", i+1, on)
					}
				}
			})
		})
	}
}

// Buckets of random sizes and two accounts are raised at the same time, through all servers.
func TestRaisesNeverOverfillAServer(t *testing.T) {
	const limit = 2000 // kilobytes
	for seed := range uint64(effort.Pick(3, 30)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			onLimited(t, []int{limit * 1e3, limit * 1e3, limit * 1e3}, func(t *testing.T, c *testCluster) {
				rng := rand.New(rand.NewPCG(seed, 0))
				clients, sizes, errs := make([]jetstream.JetStream, 6), make([]int, 6), make([]error, 6)
				for i := range clients {
					user := []string{"a", "b"}[i%2]
					_, clients[i] = c.connect(1+rng.IntN(3), nats.UserInfo(user, user))
					sizes[i] = 10 * (35 + rng.IntN(20))
					declare(t, clients[i], exactly(fmt.Sprint("b", i), 1, jetstream.FileStorage))
					putKilobytes(t, clients[i], fmt.Sprint("b", i), sizes[i])
				}
				raise := func(i int) {
					_, errs[i] = clients[i].UpdateKeyValue(t.Context(), exactly(fmt.Sprint("b", i), 3, jetstream.FileStorage))
				}
				var all sync.WaitGroup
				for i := range clients {
					all.Go(func() { raise(i) })
				}
				all.Wait()
				for i := range clients { // A refused request has left no space set aside.
					raise(i)
				}
				time.Sleep(30 * time.Second)
				stored := map[string]int{}
				for i, js := range clients {
					if errs[i] != nil && !strings.Contains(errs[i].Error(), "no room for a replica of") {
						t.Error(errs[i])
					}
					for _, server := range serversOf(t, js, fmt.Sprint("b", i)) {
						stored[server] += sizes[i]
					}
					putKilobytes(t, js, fmt.Sprint("b", i), 10)
				}
				if max(stored["n1"], stored["n2"], stored["n3"]) > limit || !slices.Contains(errs, nil) {
					t.Errorf("the servers store %v kB after the raises %v", stored, errs)
				}
			})
		})
	}
}

func TestMoveMustFitItsServer(t *testing.T) {
	onLimited(t, []int{1e8, 1e8, 1e6}, func(t *testing.T, c *testCluster) {
		_, js := c.connect(1)
		cfg := exactly("b", 1, jetstream.FileStorage, "n1")
		cfg.Metadata[api.MetadataRetain] = "1h"
		declare(t, js, cfg)
		for range 2 { // Half of it is in the retention window.
			putKilobytes(t, js, "b", 500)
		}
		if _, err := js.UpdateKeyValue(t.Context(), exactly("b", 1, jetstream.FileStorage, "n3")); !strings.Contains(fmt.Sprint(err), "bytes on n3") {
			t.Errorf("a move to the small server: %v", err)
		}
		declare(t, js, exactly("b", 1, jetstream.FileStorage))
		declare(t, js, exactly("b", 2, jetstream.FileStorage))
		time.Sleep(5 * time.Second)
		if on := serversOf(t, js, "b"); len(on) != 2 || slices.Contains(on, "n3") {
			t.Errorf("the bucket is on %v", on)
		}
	})
}

func TestRefusedUpdateNamesTheRealCount(t *testing.T) {
	onLimited(t, []int{1e8, 1e8, 1e6}, func(t *testing.T, c *testCluster) {
		_, js := c.connect(1)
		declare(t, js, jetstream.KeyValueConfig{Bucket: "raised"})
		declare(t, js, jetstream.KeyValueConfig{Bucket: "three", Replicas: 3})
		objects := jetstream.ObjectStoreConfig{Bucket: "o"}
		_, err := js.CreateObjectStore(t.Context(), objects)
		if err != nil {
			t.Fatal(err)
		}
		update := func(cfg jetstream.KeyValueConfig) error {
			_, err := js.UpdateKeyValue(t.Context(), cfg)
			return err
		}
		objects.MaxBytes = 1e7
		_, err = js.UpdateObjectStore(t.Context(), objects)
		for command, err := range map[string]error{
			"cleat kv edit raised --replicas 1":                                    update(jetstream.KeyValueConfig{Bucket: "raised", MaxBytes: 1e7}),
			"cleat kv edit three --replicas 1":                                     update(jetstream.KeyValueConfig{Bucket: "three", Placement: &jetstream.Placement{Tags: []string{"n1"}}}),
			"nats stream edit OBJ_o --replicas 1 --metadata cleat.replicas_asked=": err,
		} {
			refused, ok := errors.AsType[*jetstream.APIError](err)
			if !ok || !strings.HasSuffix(refused.Description, "; it has 3 replicas; to lower that count, run: "+command) {
				t.Errorf("%v, want the remedy %s", err, command)
			}
		}
		if err := update(jetstream.KeyValueConfig{Bucket: "three", Replicas: 3, MaxBytes: 1e7}); err == nil || strings.Contains(err.Error(), "it has") {
			t.Errorf("a request that names the real count: %v", err)
		}
	})
}
