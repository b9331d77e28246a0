package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
)

// laggingCluster has three servers. The client and the only replica of bucket b are on the meta leader.
type laggingCluster struct {
	*testCluster
	leader, follower int
	nc               *nats.Conn
}

func startLaggingCluster(t *testing.T) *laggingCluster {
	c := &laggingCluster{testCluster: newTestCluster(t)}
	c.partition = &partition{}
	for i := 1; i <= 3; i++ {
		c.start(i, storeInData, 1, 2, 3)
	}
	time.Sleep(10 * time.Second)
	for i, opened := range c.opened.Range {
		if cl := opened.(*cluster.Cluster); cl.MetaLeader() == cl.ServerID() {
			c.leader = i.(int)
		}
	}
	c.follower = c.leader%3 + 1
	c.nc, _ = c.connect(c.leader)
	t.Cleanup(func() { // Stalled connections must drain before the servers stop.
		c.partition.set()
		time.Sleep(time.Second)
	})
	return c
}

func (c *laggingCluster) config(subject string, direct bool) string {
	return fmt.Sprintf(`{"name":"KV_b","subjects":[%q],"allow_direct":%t,"placement":{"tags":["n%d"]}}`, subject, direct, c.leader)
}

func (c *laggingCluster) change(subject, body string) {
	c.t.Helper()
	if r := request[api.StreamCreateResponse](c.t, c.nc, subject, body); r.Error != nil {
		c.t.Fatal(r.Error)
	}
}

// beginRestore sends all of an empty backup except its end, and returns the subject that takes the end.
func (c *laggingCluster) beginRestore() string {
	c.t.Helper()
	var archive bytes.Buffer
	w, err := backup.NewWriter(&archive, &api.StreamState{}, 0)
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		c.t.Fatal(err)
	}
	begun := request[api.StreamRestoreResponse](c.t, c.nc, "$JS.API.STREAM.RESTORE.KV_b", `{"config":`+c.config("$KV.b.>", true)+`}`)
	if _, err := ask(c.t, c.nc, begun.DeliverSubject, archive.String()); err != nil {
		c.t.Fatal(err)
	}
	return begun.DeliverSubject
}

func TestAcknowledgedBucketIsServedByALaggingServer(t *testing.T) {
	// Each case returns the request that makes the bucket usable.
	for name, prepare := range map[string]func(*laggingCluster) (subject, body string){
		"create": func(c *laggingCluster) (string, string) {
			return "$JS.API.STREAM.CREATE.KV_b", c.config("$KV.b.>", true)
		},
		"update": func(c *laggingCluster) (string, string) {
			c.change("$JS.API.STREAM.CREATE.KV_b", c.config("other", false))
			return "$JS.API.STREAM.UPDATE.KV_b", c.config("$KV.b.>", true)
		},
		"restore": func(c *laggingCluster) (string, string) { return c.beginRestore(), "" },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startLaggingCluster(t)
				subject, body := prepare(c)
				time.Sleep(time.Second)
				c.partition.set(c.follower)
				time.AfterFunc(300*time.Millisecond, func() { c.partition.set() })
				c.change(subject, body)

				nc, _ := c.connect(c.follower)
				var ack api.PubAck
				if m, err := ask(t, nc, "$KV.b.k", "v"); err != nil || json.Unmarshal(m.Data, &ack) != nil || ack.Seq != 1 {
					t.Fatalf("put: %+v, %v", m, err)
				}
				c.wantValue(c.follower, "v")
			})
		})
	}
}

func TestSilentServerDelaysACreateOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLaggingCluster(t)
		c.partition.set(c.follower)
		began := time.Now()
		c.change("$JS.API.STREAM.CREATE.KV_b", c.config("$KV.b.>", true))
		if took := time.Since(began); took > forward.GatherTimeout*3/2 {
			t.Errorf("the create took %v", took)
		}
	})
}

func TestServerWithoutJetStreamDoesNotDelayACreate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLaggingCluster(t)
		c.start(4, "", 1)
		time.Sleep(10 * time.Second)
		began := time.Now()
		c.change("$JS.API.STREAM.CREATE.KV_b", c.config("$KV.b.>", true))
		if took := time.Since(began); took > forward.GatherTimeout/10 {
			t.Errorf("the create took %v", took)
		}
	})
}
