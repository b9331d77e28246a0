package node

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/sweep"
	"github.com/cleatkv/cleat/sim/simfs"
)

// fill stores that many MiB of incompressible values, under the keys k0, k1 and so on.
func (c *sweepCluster) fill(kv jetstream.KeyValue, mib int) {
	c.t.Helper()
	value := make([]byte, 256<<10)
	for i := range 4 * mib {
		_, _ = rand.Read(value)
		c.put(kv, fmt.Sprint("k", i), string(value))
	}
}

// countWrites counts the bytes that a server writes from now on, apart from its disk reserve.
func (c *sweepCluster) countWrites(i int) *atomic.Int64 {
	written := new(atomic.Int64)
	c.disks[i].(*simfs.FS).SetHook(func(op simfs.Op) error {
		if strings.HasPrefix(op.Kind, "write") && !strings.Contains(op.Path, "/reserve/") {
			written.Add(op.Len)
		}
		return nil
	})
	return written
}

// exhaustBudget lets a bucket have its free sweep of the day, and overdraws the budget of n1 to n3 by 18 minutes. It replaces
// the connection, and the handles in buckets.
func (c *sweepCluster) exhaustBudget(buckets ...jetstream.KeyValue) {
	c.purge(buckets...)
	time.Sleep(sweepPromised)
	c.expectSwept(1, 2, 3)
	for i := 1; i <= 3; i++ {
		c.stop(i)
		c.editSweeps(i, func(record map[string]any) { record["balance"] = -(64 << 20) })
		c.launch(i)
		time.Sleep(5 * time.Second)
	}
	_, c.js = c.connect(1)
	for i, old := range buckets {
		kv, err := c.js.KeyValue(c.t.Context(), old.Bucket())
		c.must(err)
		buckets[i] = kv
	}
}

func (c *sweepCluster) editSweeps(i int, edit func(record map[string]any)) {
	f, err := c.disks[i].Open("/data/sweeps")
	c.must(err)
	var record map[string]any
	c.must(json.NewDecoder(f).Decode(&record))
	c.must(f.Close())
	edit(record)
	f, err = c.disks[i].Create("/data/sweeps", "")
	c.must(err)
	c.must(json.NewEncoder(f).Encode(record))
	c.must(f.Close())
}

// demand sends one sweep request for the key "password", and returns the servers that have not finished.
func (c *sweepCluster) demand(bucket string, req *api.SweepRequest) (left []string) {
	c.t.Helper()
	body, err := json.Marshal(req)
	c.must(err)
	m, err := c.js.Conn().Request(fmt.Sprintf("$JS.API.%sKV_%s.$KV.%[2]s.password", api.SweepSubject, bucket), body, 5*time.Second)
	c.must(err)
	var resp api.SweepResponse
	if err := json.Unmarshal(m.Data, &resp); err != nil || len(resp.Replicas) != 3 {
		c.t.Fatalf("%s: %v", m.Data, err)
	}
	req.Position = resp.Position
	for _, r := range resp.Replicas {
		if !r.Done {
			left = append(left, r.Server)
		}
	}
	return left
}

func TestSecureDeleteStartsASweep(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		for _, engine := range []string{"file", "rocksdb", "memory"} {
			secret := engine + rand.Text()
			c.secrets = append(c.secrets, secret)
			cfg := jetstream.StreamConfig{Name: engine, Replicas: 3, Metadata: map[string]string{"cleat.storage": engine}}
			if engine == "memory" {
				cfg.Storage, cfg.Metadata = jetstream.MemoryStorage, nil
			}
			s, err := c.js.CreateStream(c.t.Context(), cfg)
			c.must(err)
			for _, data := range []string{"first", secret, "last"} {
				_, err := c.js.Publish(c.t.Context(), engine, []byte(data))
				c.must(err)
			}
			c.must(s.SecureDeleteMsg(c.t.Context(), 2))
		}
		time.Sleep(sweepPromised)
		c.expectSwept(1, 2, 3)
	})
}

func TestSteadyPurgesStayWithinTheBudget(t *testing.T) {
	const mib, length = 40, 8 * time.Minute
	for _, engine := range []string{"file", "rocksdb"} {
		runSweepsOn(t, []int{1}, func(c *sweepCluster) {
			kv := c.add("b", engine, false)
			c.fill(kv, mib)
			time.Sleep(15 * time.Second)
			written := c.countWrites(1)
			for i := range 48 {
				c.must(kv.Purge(c.t.Context(), fmt.Sprint("k", i*16%159)))
				time.Sleep(length / 48)
			}
			// The free rewrite, the budget's burst, and its share of the day.
			allowed := int64(mib<<20*5/4 + 32<<20 + 10<<30*length.Minutes()/(24*60))
			if n := written.Load(); n > allowed || n < mib<<20/4 {
				c.t.Errorf("%s: the server has written %d MiB, want at most %d", engine, n>>20, allowed>>20)
			}
		})
	}
}

func TestSweepWaitsForItsBudgetUnlessDemanded(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		buckets := []jetstream.KeyValue{c.add("file", "file", true), c.add("rocksdb", "rocksdb", true)}
		c.exhaustBudget(buckets...)
		for _, kv := range buckets {
			c.putSecret(kv)
		}
		c.purge(buckets...)
		time.Sleep(16 * time.Minute)
		if st := c.server(2).SweepStatus(); st.Pending < 16*time.Minute || st.Overdue != "" || c.found(2) == nil {
			c.t.Fatalf("the sweep does not wait, or is overdue: %+v", st)
		}
		for _, kv := range buckets {
			req := api.SweepRequest{Revision: 1}
			for began := time.Now(); c.demand(kv.Bucket(), &req) != nil; time.Sleep(500 * time.Millisecond) {
				c.must(kv.Purge(c.t.Context(), "other")) // Later purges do not prolong the wait.
				if time.Since(began) > sweepPromised {
					c.t.Fatalf("the demanded sweep of %s does not end", kv.Bucket())
				}
			}
		}
		for i := 1; i <= 3; i++ {
			if found := c.found(i); found != nil {
				c.t.Fatalf("n%d has reported that it is done, but has %.70q", i, found)
			}
		}
		time.Sleep(5 * time.Minute)
		c.expectSwept(1, 2, 3)
	})
}

func TestDemandNamesAStoppedReplica(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		kv := c.add("file", "file", false)
		c.stop(3)
		time.Sleep(5 * time.Second)
		c.purge(kv)
		req := api.SweepRequest{Revision: 3}
		c.demand("file", &req)
		time.Sleep(11 * time.Minute)
		if left := c.demand("file", &req); fmt.Sprint(left) != "[n3]" {
			c.t.Fatalf("%q have not finished", left)
		}
		c.launch(3)
		for began := time.Now(); c.demand("file", &req) != nil; time.Sleep(100 * time.Millisecond) {
			if time.Since(began) > sweepPromised {
				c.t.Fatal("n3 does not finish")
			}
		}
		if found := c.found(3); found != nil {
			c.t.Fatalf("n3 has reported that it is done, but has %.70q", found)
		}
	})
}

// In debt, a first sweep is still fast, and truncates the logs of other buckets instead of copying them.
func TestFirstSweepInDebtCopiesLittle(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		c.exhaustBudget(c.add("used", "file", false))
		bystander := c.add("bystander", "file", false)
		c.secrets = nil
		c.fill(bystander, 12)
		kv := c.add("file", "file", false)
		time.Sleep(15 * time.Second)
		c.purge(kv)
		time.Sleep(sweepPromised)
		c.expectSwept(1, 2, 3)
		c.expectKept(bystander)
		if st := c.logOf(2, "bystander"); st.Last-st.First > 8 || st.Last < st.First {
			c.t.Errorf("the other log is %+v", st)
		}
	})
}

func TestSweepNamesItsReader(t *testing.T) {
	for _, engine := range []string{"file", "rocksdb"} {
		runSweepsOn(t, []int{1}, func(c *sweepCluster) {
			kv := c.add("b", engine, false)
			c.fill(kv, 8)
			inbox := nats.NewInbox()
			_, err := c.js.Conn().SubscribeSync(inbox) // It never answers flow control.
			c.must(err)
			_, err = c.js.CreatePushConsumer(c.t.Context(), "KV_b", jetstream.ConsumerConfig{
				Name: "stalled", DeliverSubject: inbox, AckPolicy: jetstream.AckNonePolicy, DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy,
				FilterSubject: "$KV.b.>", FlowControl: true, IdleHeartbeat: time.Minute, MemoryStorage: true, Replicas: 1, MaxDeliver: 1,
			})
			c.must(err)
			c.purge(kv)
			time.Sleep(sweepPromised + 5*time.Second)
			c.expectPage(1, "/healthz?js-enabled-only=true&details=true", http.StatusOK, `the watcher or consumer \"stalled\" on stream KV_b of account $G`)
			if w := sweepWarnings(c.server(1)); len(w) == 0 || w[len(w)-1].Account != "$G" {
				c.t.Errorf("the warning about the reader is not limited to its account: %+v", w)
			}
			if st := c.server(1).SweepStatus(); st.Overdue == sweep.Reader {
				c.t.Errorf("%+v", st)
			}
			c.must(c.js.DeleteConsumer(context.Background(), "KV_b", "stalled"))
			time.Sleep(10 * time.Second)
			c.expectSwept(1)
		})
	}
}
