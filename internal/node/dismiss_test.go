package node

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// partition drops the traffic between some servers and the others, without closing their connections.
type partition struct {
	mu       sync.Mutex
	minority []int
	links    [][2]int // further broken links
}

func (p *partition) set(minority ...int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.minority, p.links = minority, nil
}

// cut breaks only the given links.
func (p *partition) cut(links ...[2]int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links = links
}

// heal ends the partition, and waits until the stalled connections have noticed.
func (p *partition) heal() {
	p.set()
	time.Sleep(100 * time.Millisecond)
}

func (p *partition) separates(a, b int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Contains(p.minority, a) != slices.Contains(p.minority, b) ||
		slices.Contains(p.links, [2]int{a, b}) || slices.Contains(p.links, [2]int{b, a})
}

// dialFrom returns the dial function of server i. Its connections stall while they cross the partition.
func (p *partition) dialFrom(wires *network, i int) func(context.Context, string) (net.Conn, error) {
	if p == nil {
		return wires.Dial
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		var to int
		if _, err := fmt.Sscanf(address, "10.0.0.%d:", &to); err != nil || p.separates(i, to) {
			return nil, io.ErrClosedPipe
		}
		far, err := wires.Dial(ctx, address)
		if err != nil {
			return nil, err
		}
		near, relay := net.Pipe()
		pump := func(dst, src net.Conn) {
			defer dst.Close()
			for buf := make([]byte, 32<<10); ; {
				n, err := src.Read(buf)
				for p.separates(i, to) {
					time.Sleep(50 * time.Millisecond)
				}
				if _, failed := dst.Write(buf[:n]); err != nil || failed != nil {
					return
				}
			}
		}
		go pump(far, relay)
		go pump(relay, far)
		return near, nil
	}
}

func (c leaseCluster) watch(i int, bucket string) *nats.Conn {
	nc, js := c.connect(i)
	b, err := natskv.Open(c.t.Context(), js, bucket)
	c.check(err)
	w, err := b.Watch(c.t.Context(), natskv.WatchOptions{Filter: "none"})
	c.check(err)
	c.t.Cleanup(w.Stop)
	return nc
}

func (c leaseCluster) expectOpen(open bool, conns map[string]*nats.Conn) {
	c.t.Helper()
	for name, nc := range conns {
		if nc.IsConnected() != open || nc.LastError() != nil && nc.LastError() != io.EOF {
			c.t.Errorf("%s: connected %t, want %t (%v)", name, nc.IsConnected(), open, nc.LastError())
		}
	}
}

func TestCutOffServerDismissesClients(t *testing.T) {
	for _, test := range []struct {
		servers, leader int
		minority        []int
	}{{3, 1, []int{1}}, {3, 2, []int{1}}, {5, 2, []int{1, 2}}} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := leaseCluster{newTestCluster(t)}
				c.partition = new(partition)
				defer c.partition.set()
				for i := 1; i <= test.servers; i++ {
					c.start(i, `jetstream { store_dir: "/data" }`, []int{1, 2, 3, 4, 5}[:test.servers]...)
				}
				time.Sleep(10 * time.Second)
				admin, js := c.connect(3)
				for _, cfg := range []jetstream.KeyValueConfig{
					{Bucket: "B", Replicas: test.servers, Metadata: map[string]string{api.MetadataEphemeral: "m.>", api.MetadataSessionTTL: leaseTTL.String()}},
					{Bucket: "IDLE", Replicas: test.servers},
					{Bucket: "STALE", Replicas: test.servers, Metadata: map[string]string{api.MetadataReads: api.ReadsStale}},
					{Bucket: "LOCAL", Placement: &jetstream.Placement{Tags: []string{"n1"}}},
					{Bucket: "REMOTE", Placement: &jetstream.Placement{Tags: []string{"n3"}}},
				} {
					_, err := js.CreateKeyValue(t.Context(), cfg)
					c.check(err)
				}
				for _, bucket := range []string{"B", "IDLE"} { // It is refused if that server leads already.
					_ = c.ask(3, &nats.Msg{Subject: "$JS.API.STREAM.LEADER.STEPDOWN.KV_" + bucket, Data: fmt.Appendf(nil, `{"placement":{"preferred":"n%d"}}`, test.leader)}, new(struct{}))
				}
				time.Sleep(2 * time.Second)
				c.member(3, "heir", "m.heir").Close()
				time.Sleep(time.Second)
				plain, _ := c.connect(1)
				spared := map[string]*nats.Conn{"plain": plain, "stale": c.watch(1, "STALE"), "local": c.watch(1, "LOCAL"), "majority": c.watch(3, "B"), "admin": admin}
				dismissed := map[string]*nats.Conn{"idle": c.watch(1, "IDLE"), "remote": c.watch(1, "REMOTE"), "member": c.member(1, "", "m.a"), "heir": c.member(1, "heir")}
				time.Sleep(20 * time.Second) // The idle groups quiesce.

				c.partition.set(test.minority...)
				time.Sleep(2500 * time.Millisecond)
				c.expectOpen(true, dismissed)
				time.Sleep(6 * time.Second) // A leader in the minority takes a few seconds to step down.
				c.expectOpen(false, dismissed)

				// Clients that return are dismissed again. A named one continues its session without a write.
				late, _ := c.connect(1)
				c.check(late.Publish("$KV.B.m.late", nil))
				returned := map[string]*nats.Conn{"late": late, "heir": c.member(1, "heir")}
				time.Sleep(3 * time.Second)
				c.expectOpen(false, returned)
				time.Sleep(30 * time.Second)
				c.expectOpen(true, spared)
				if urls := plain.Servers(); len(urls) != test.servers {
					t.Errorf("the clients know only %v", urls)
				}
				c.partition.set()
				time.Sleep(15 * time.Second)
				c.expectOpen(true, spared)
			})
		})
	}
}

// A client whose ephemeral write was lost in an outage stays connected if it writes again by itself, even if that write
// leaves it without a session.
func TestRetryingWriterIsNotDismissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.stop(2)
		c.stop(3)
		time.Sleep(80 * time.Second) // New connections now stay for 20 s.
		idle, _ := c.connect(1)
		retrying, js := c.connect(1)
		c.check(cmp.Or(idle.Publish("$KV.B.m.idle", nil), retrying.Publish("$KV.B.m.taken", nil)))
		time.Sleep(5 * time.Second)
		c.boot(2)
		c.boot(3)
		for range 100 { // It loses an election, so the bucket never announces a session for it.
			_, _ = js.Publish(t.Context(), "$KV.B.m.taken", nil, jetstream.WithExpectLastSequencePerSubject(1000))
			time.Sleep(200 * time.Millisecond)
		}
		c.expectOpen(true, map[string]*nats.Conn{"retrying": retrying})
		c.expectOpen(false, map[string]*nats.Conn{"idle": idle})
	})
}

// The owner of a session is dismissed when the session ends, on any kind of server, but not when it deletes its keys.
func TestEndedSessionDismissesItsOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.start(4, "jetstream: disabled", 1)
		time.Sleep(5 * time.Second)
		owners := map[string]*nats.Conn{"n1": c.member(1, "", "m.1"), "n2": c.member(2, "two", "m.2"), "plain": c.member(4, "", "m.4")}
		others := map[string]*nats.Conn{"twin": c.member(3, "two"), "tidy": c.member(3, "", "m.tidy")}
		c.member(4, "", "m.gone").Close()
		c.check(c.ask(1, &nats.Msg{Subject: "$KV.B.m.tidy", Header: nats.Header{"KV-Operation": {"DEL"}}}, new(struct{})))
		time.Sleep(3 * leaseTTL)
		c.expect(1, "m.1", "m.2", "m.4")
		var list api.LeaseListResponse
		c.check(c.ask(1, &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.LIST.B"}, &list))
		for _, l := range list.Leases {
			c.check(c.ask(3, &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.REVOKE.B." + l.ID}, new(struct{})))
		}
		time.Sleep(time.Second)
		c.expectOpen(false, owners)
		c.expectOpen(true, others)
	})
}

func TestSilentOwnerLosesItsSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.member(1, "", "m.alive")
		conn, err := c.wires.Dial(t.Context(), "10.0.0.2:4222")
		c.check(err)
		defer conn.Close()
		acked := make(chan bool, 1)
		go func() { // It reads, but never answers a ping.
			for lines := bufio.NewScanner(conn); lines.Scan(); {
				if strings.Contains(lines.Text(), `"seq"`) {
					acked <- true
				}
			}
		}()
		_, err = io.WriteString(conn, "CONNECT {\"verbose\":false}\r\nSUB ack 1\r\nPUB $KV.B.m.silent ack 0\r\n\r\n")
		c.check(err)
		<-acked
		time.Sleep(leaseTTL)
		c.expect(1, "m.alive", "m.silent")
		time.Sleep(2 * leaseTTL)
		c.expect(1, "m.alive")
	})
}
