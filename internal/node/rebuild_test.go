package node

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/subject"
)

// bucketRequest is a request about bucket B. In its texts, # stands for the number of the server that is asked, and @ for
// the lease that was granted last.
type bucketRequest struct{ subject, body, want string }

const rebuiltConfig = `{"name":"KV_B","subjects":["$KV.B.>"],"num_replicas":3,"max_msgs_per_subject":%s,"allow_direct":true,` +
	`"allow_rollup_hdrs":true,"allow_msg_ttl":true,"allow_atomic":true,"discard":"new","metadata":{"cleat.retain":"1h"}}`

// bucketRequests must succeed in this order, with replies that contain want.
var bucketRequests = []bucketRequest{
	{"STREAM.UPDATE.KV_B", fmt.Sprintf(rebuiltConfig, "#"), `"max_msgs_per_subject":#`},
	{"STREAM.CREATE.KV_B", fmt.Sprintf(rebuiltConfig, "#"), `"first_seq":1,`},
	{"$KV.B.k#", "value#", `"seq"`},
	{"DIRECT.GET.KV_B.$KV.B.k#", "", "value#"},
	{"DIRECT.GET.KV_B", `{"last_by_subj":"$KV.B.k#"}`, "value#"},
	{"STREAM.MSG.GET.KV_B", `{"last_by_subj":"$KV.B.k#"}`, "$KV.B.k#"},
	{"STREAM.INFO.KV_B", `{"subjects_filter":"$KV.B.k#"}`, `"$KV.B.k#":1`},
	{"STREAM.LIST", "", `"first_seq":1,`},
	{"STREAM.NAMES", "", "KV_B"},
	{"STREAM.SNAPSHOT.KV_B", `{"deliver_subject":"nobody"}`, `"first_seq":1,`},
	{"CLEAT.INCR.B.n#", `{"amount":7}`, `"value":7`},
	{"CLEAT.RANGE.KV_B.$KV.B.k#", "", `"k#"`},
	{"CLEAT.AT.KV_B.$KV.B.k#", `{"changes":{}}`, `"k#"`},
	{"CONSUMER.CREATE.KV_B", `{"stream_name":"KV_B","config":{"filter_subject":"$KV.B.k#"}}`, `"num_pending":1`},
	{"CONSUMER.CREATE.KV_B.e#", `{"stream_name":"KV_B","config":{"filter_subject":"$KV.B.k#"}}`, `"num_pending":1`},
	{"CONSUMER.CREATE.KV_B.w#.$KV.B.k#", `{"stream_name":"KV_B","config":{"filter_subject":"$KV.B.k#","deliver_subject":"w#",` +
		`"ack_policy":"none","num_replicas":1,"mem_storage":true}}`, `"num_pending":1`},
	{"CONSUMER.DURABLE.CREATE.KV_B.d#", `{"stream_name":"KV_B","config":{"durable_name":"d#","ack_policy":"explicit",` +
		`"filter_subject":"$KV.B.k#"}}`, `"num_pending":1`},
	{"CONSUMER.MSG.NEXT.KV_B.d#", "1", "value#"},
	{"CONSUMER.INFO.KV_B.d#", "", `"num_ack_pending":1`},
	{"CONSUMER.NAMES.KV_B", "", `"d#"`},
	{"CONSUMER.LIST.KV_B", "", `"d#"`},
	{"CONSUMER.RESET.KV_B.d#", "", `"num_pending":1`},
	{"CONSUMER.PAUSE.KV_B.d#", `{"pause_until":"2100-01-01T00:00:00Z"}`, `"paused":true`},
	{"CONSUMER.DELETE.KV_B.d#", "", `"success":true`},
	{"CLEAT.LEASE.GRANT.B", `{"ttl":60000000000}`, `"id"`},
	{"CLEAT.LEASE.RENEW.B.@", "", "@"},
	{"CLEAT.LEASE.LIST.B", "", "@"},
	{"CLEAT.LEASE.REVOKE.B.@", "", ""},
	{"CLEAT.LOCK.ACQUIRE.B.lock#", `{"id":"contender#"}`, `"token"`},
	{"CLEAT.LOCK.WAIT.B.lock#", `{"id":"contender#"}`, `"token"`},
	{"CLEAT.LOCK.RENEW.B", `{"locks":[{"key":"lock#","id":"contender#"}]}`, `"token"`},
	{"CLEAT.LOCK.LIST.B.>", "", `"lock#"`},
	{"CLEAT.LOCK.RELEASE.B.lock#", `{"id":"contender#"}`, ""},
	{"CLEAT.DELETE.KV_B.$KV.B.k#", `{"dry_run":true}`, `"keys":1`},
	{"CLEAT.DELETE.KV_B.$KV.B.k#", "", `"keys":1`},
	{"CLEAT.COMPACT.KV_B.$KV.B.>", "", `"removed":2`},
	{"CLEAT.SWEEP.KV_B.$KV.B.k#", `{"revision":1}`, `"server":"n3"`},
	{"STREAM.MSG.DELETE.KV_B", `{"seq":#,"no_erase":true}`, `"success":true`},
	{"$KV.B.p#", "", `"seq"`},
	{"STREAM.PURGE.KV_B", `{"filter":"$KV.B.p#"}`, `"purged":1`},
}

// These would end the rebuild, or the bucket.
var disruptiveRequests = []string{"STREAM.DELETE.*", "STREAM.CANCEL_MOVE.*", "*.LEADER.STEPDOWN.>"}

// rebuildCluster is a cluster in which the replica of bucket B on server 3 awaits a snapshot for about 15 seconds.
type rebuildCluster struct{ leaseCluster }

func newRebuildCluster(t *testing.T, emptyDisk bool) *rebuildCluster {
	c := &rebuildCluster{leaseCluster{newTestCluster(t)}}
	c.logKept = 1
	boot := func(i int) { c.start(i, `jetstream { store_dir: "/data" }, kv { transfer_rate: 1MB }`, 1, 2, 3) }
	for i := 1; i <= 3; i++ {
		boot(i)
	}
	time.Sleep(10 * time.Second)
	c.expect(1, bucketRequest{"STREAM.CREATE.KV_B", fmt.Sprintf(rebuiltConfig, "1"), ""})
	c.expect(1, bucketRequest{"$KV.B.first", "", ""})
	c.stop(3)
	time.Sleep(5 * time.Second)
	value := make([]byte, 256<<10)
	for i := range 64 {
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(value)
		c.check(c.ask(1, &nats.Msg{Subject: fmt.Sprint("$KV.B.large.", i), Data: value}, new(struct{})))
	}
	time.Sleep(time.Minute) // The log is truncated.
	if emptyDisk {
		delete(c.disks, 3)
	}
	boot(3)
	for range 600 {
		time.Sleep(100 * time.Millisecond)
		if cl, _ := c.opened.Load(3); cl.(*cluster.Cluster).Serving() == nil && c.rebuilding() {
			return c
		}
	}
	t.Fatal("n3 is not ready, or awaits no snapshot")
	return nil
}

func (c *rebuildCluster) rebuilding() bool {
	cl, _ := c.opened.Load(3)
	s := cl.(*cluster.Cluster).Stream("$G", "KV_B")
	return s != nil && s.Machine() != nil && s.Machine().State().LastSeq <= 1
}

// request returns the reply of server i, and the error in it. The reply must be prompt.
func (c *rebuildCluster) request(i int, subj, body string) (reply string, refused *api.Error) {
	c.t.Helper()
	nc, _ := c.connect(i)
	defer nc.Close()
	if !strings.HasPrefix(subj, "$KV.") {
		subj = "$JS.API." + subj
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
	defer cancel()
	m, err := nc.RequestWithContext(ctx, subj, []byte(body))
	if err != nil {
		c.t.Fatalf("%s on n%d: %v", subj, i, err)
	}
	var h api.Header
	_ = json.Unmarshal(m.Data, &h) // A value is not JSON.
	return string(m.Data), h.Error
}

func (c *rebuildCluster) expect(i int, requests ...bucketRequest) {
	c.t.Helper()
	var lease api.LeaseResponse
	for _, q := range requests {
		fill := strings.NewReplacer("#", fmt.Sprint(i), "@", lease.ID).Replace
		reply, refused := c.request(i, fill(q.subject), fill(q.body))
		if refused != nil || !strings.Contains(reply, fill(q.want)) {
			c.t.Errorf("%s on n%d: the reply lacks %s: %.500s", q.subject, i, fill(q.want), reply)
		}
		if strings.HasPrefix(q.subject, "CLEAT.LEASE.GRANT") {
			c.check(json.Unmarshal([]byte(reply), &lease))
		}
	}
}

// otherRoutes returns a subject for each route of the API that has no example in bucketRequests.
func (c *rebuildCluster) otherRoutes() (all []string) {
	var routes []string
	b, _ := c.brokers.Load(3)
	b.(*broker.Broker).Lookup("$G").Observe(func(i broker.Interest, _ bool) { routes = append(routes, i.Subject) })()
	for _, route := range routes {
		route, ok := strings.CutPrefix(route, "$JS.API.")
		subj := strings.NewReplacer("*", "first", ">", "$KV.B.first").Replace(strings.Replace(route, "*", "KV_B", 1))
		if ok && !slices.ContainsFunc(bucketRequests, func(q bucketRequest) bool { return subject.Match(route, q.subject) }) &&
			!slices.ContainsFunc(disruptiveRequests, func(pattern string) bool { return subject.Match(pattern, subj) }) {
			all = append(all, subj)
		}
	}
	return all
}

// A server whose replica awaits a snapshot answers every request like a healthy follower.
func TestRebuildingServerAnswersEveryRequest(t *testing.T) {
	for name, emptyDisk := range map[string]bool{"empty": true, "outdated": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newRebuildCluster(t, emptyDisk)
				others := c.otherRoutes()
				if !slices.Contains(others, "INFO") {
					t.Fatalf("the routes were not found: %v", others)
				}
				c.expect(3, bucketRequests...)
				c.expect(2, bucketRequests...)
				for _, subj := range others {
					got, refused := c.request(3, subj, "")
					want, usual := c.request(2, subj, "")
					if (refused == nil) != (usual == nil) || refused != nil && !refused.Is(usual) {
						t.Errorf("%s: n3 replies %.300s, and n2 %.300s", subj, got, want)
					}
				}
				if n := strings.Count(c.logged(), "Reconfigured a bucket"); n != 2 {
					t.Errorf("%d edits were logged, want 2", n)
				}

				// A mirror on the server must not wait for the local replica of its origin.
				_, js := c.connect(3)
				_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "M", Placement: &jetstream.Placement{Tags: []string{"n3"}},
					Mirror: &jetstream.StreamSource{Name: "KV_B", FilterSubject: "$KV.B.mirrored"}})
				c.check(err)
				c.expect(3, bucketRequest{"$KV.B.mirrored", "", ""})
				time.Sleep(2 * time.Second)
				c.expect(3, bucketRequest{"STREAM.INFO.M", "", `"messages":1,`})

				if !c.rebuilding() {
					t.Fatal("the rebuild has ended too early")
				}
				c.expect(3, bucketRequest{"STREAM.LEADER.STEPDOWN.KV_B", "", `"success":true`}, bucketRequest{"STREAM.DELETE.KV_B", "", `"success":true`})
			})
		})
	}
}
