package node

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
)

const storeInData = "jetstream { store_dir: /data }"

// startThree starts three servers on simulated disks and waits until they are a cluster.
func startThree(t *testing.T, routes ...int) *testCluster {
	c := newTestCluster(t)
	for i := 1; i <= 3; i++ {
		c.disks[i] = simfs.New(uint64(i), simfs.Journal)
		c.start(i, storeInData, routes...)
	}
	time.Sleep(10 * time.Second)
	return c
}

// createWithKey creates a bucket through a server, and sets its key k to v.
func (c *testCluster) createWithKey(i int, cfg jetstream.KeyValueConfig) jetstream.KeyValue {
	c.t.Helper()
	_, js := c.connect(i)
	b, err := js.CreateKeyValue(c.t.Context(), cfg)
	if err == nil {
		_, err = b.Put(c.t.Context(), "k", []byte("v"))
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return b
}

// wantValue checks the answer of a server to a direct get of the key k in bucket b.
func (c *testCluster) wantValue(i int, want string) {
	c.t.Helper()
	nc, _ := c.connect(i)
	if m, err := ask(c.t, nc, "$JS.API.DIRECT.GET.KV_b.$KV.b.k", ""); err != nil || string(m.Data) != want {
		c.t.Errorf("n%d answers %+v, %v; want %q", i, m, err, want)
	}
}

func TestBucketLostToARestoreIsLostEverywhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startThree(t, 1, 2, 3)
		snapshot := c.disks[2].(*simfs.FS).KillClone(1)
		c.createWithKey(1, jetstream.KeyValueConfig{Bucket: "b", Placement: &jetstream.Placement{Tags: []string{"n2"}}})
		time.Sleep(time.Second)
		c.stop(2)
		c.disks[2] = snapshot
		c.start(2, storeInData, 1, 2, 3)
		time.Sleep(15 * time.Second)
		for i := 1; i <= 3; i++ {
			nc, js := c.connect(i)
			if list := request[api.StreamListResponse](t, nc, "$JS.API.STREAM.LIST", ""); !strings.HasPrefix(list.Offline["KV_b"], "lost: ") {
				t.Errorf("n%d lists %+v", i, list)
			}
			if _, err := js.KeyValue(t.Context(), "b"); err == nil || !strings.Contains(err.Error(), "cleat kv del b --force") {
				t.Errorf("info at n%d: %v", i, err)
			}
		}
	})
}

// The seed starts empty before the other servers do, so it cannot know of their cluster.
func TestEmptySeedAbandonsItsSecondCluster(t *testing.T) {
	for name, used := range map[string]bool{"unused": false, "with a bucket": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startThree(t, 1)
				c.createWithKey(2, jetstream.KeyValueConfig{Bucket: "b", Replicas: 3})
				for i := 1; i <= 3; i++ {
					c.stop(i)
				}
				delete(c.disks, 1)
				c.start(1, storeInData, 1)
				time.Sleep(10 * time.Second)
				want := "v"
				if used {
					want = "second"
					if _, err := c.createWithKey(1, jetstream.KeyValueConfig{Bucket: "b"}).PutString(t.Context(), "k", want); err != nil {
						t.Fatal(err)
					}
				}
				c.start(2, storeInData, 1)
				c.start(3, storeInData, 1)
				time.Sleep(20 * time.Second)
				c.wantValue(1, want)
				c.wantValue(2, "v")
			})
		})
	}
}

// poison stops a replica by panicking while a message is applied.
type poison struct{}

func (poison) Changed(storage.Reader, []stream.Event) { panic("poisoned") }
func (poison) Replaced(storage.Reader)                {}

func TestServerWithStoppedReplicaForwardsGets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startThree(t, 1, 2, 3)
		b := c.createWithKey(1, jetstream.KeyValueConfig{Bucket: "b", Replicas: 3})
		time.Sleep(time.Second)
		nc, _ := c.connect(2)
		opened, _ := c.opened.Load(2)
		s := opened.(*cluster.Cluster).Stream("$G", "KV_b")
		if err := s.Machine().Observe(poison{}, nil, nil); err != nil {
			t.Fatal(err)
		}
		_, _ = ask(t, nc, "$KV.b.other", "stops n2") // It has no answer if n2 leads.
		time.Sleep(10 * time.Second)
		if _, err := b.PutString(t.Context(), "k", "later"); err != nil {
			t.Fatal(err)
		}
		if st, _ := s.ReplicaStatus(); st.Stopped == nil || s.Machine() == nil {
			t.Fatalf("the replica should be stopped with its old state: %+v", st)
		}
		c.wantValue(2, "later")
		got := request[api.MsgGetResponse](t, nc, "$JS.API.STREAM.MSG.GET.KV_b", `{"last_by_subj":"$KV.b.k"}`)
		if got.Message == nil || string(got.Message.Data) != "later" {
			t.Errorf("STREAM.MSG.GET: %+v", got)
		}
	})
}
