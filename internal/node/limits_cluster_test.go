package node

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
)

// limitedCluster is three servers with one account, and a client on each server.
type limitedCluster struct {
	*testCluster
	conf  string
	conns map[int]*nats.Conn

	subscriber int // the server whose client subscribes to each new watcher; 0 for none
}

func newLimitedCluster(t *testing.T, limits string) *limitedCluster {
	return startLimitedCluster(t, `accounts { A { users: [{user: a, password: a}], jetstream { `+limits+` } } }
		no_auth_user: a`)
}

func startLimitedCluster(t *testing.T, accounts string, login ...nats.Option) *limitedCluster {
	c := &limitedCluster{testCluster: newTestCluster(t), conf: "jetstream { store_dir: \"/data\" }\n" + accounts, conns: make(map[int]*nats.Conn)}
	for i := 1; i <= 3; i++ {
		c.start(i, c.conf, 1, 2, 3)
	}
	time.Sleep(10 * time.Second)
	for i := 1; i <= 3; i++ {
		c.conns[i], _ = c.connect(i, login...)
	}
	return c
}

// ask sends a request through a server, and returns the reply's error code, or 0.
func (c *limitedCluster) ask(server int, subject, body string) int {
	c.t.Helper()
	var reply struct {
		Error struct {
			Code int `json:"err_code"`
		}
	}
	m, err := ask(c.t, c.conns[server], subject, body)
	if err == nil {
		err = json.Unmarshal(m.Data, &reply)
	}
	if err != nil {
		c.t.Errorf("%s: %v", subject, err)
		return -1
	}
	return reply.Error.Code
}

func (c *limitedCluster) must(server int, subject, body string) {
	c.t.Helper()
	if code := c.ask(server, subject, body); code != 0 {
		c.t.Fatalf("%s: error %d", subject, code)
	}
}

// accepted makes n requests at once and returns how many succeeded. The others must fail with the given code.
func (c *limitedCluster) accepted(n, code int, request func(i int) int) int {
	var ok atomic.Int64
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() {
			if got := request(i); got == 0 {
				ok.Add(1)
			} else if got != code {
				c.t.Errorf("request %d: error %d, want %d", i, got, code)
			}
		})
	}
	all.Wait()
	return int(ok.Load())
}

func (c *limitedCluster) info(server int, stream string) (info api.StreamInfo) {
	c.t.Helper()
	m, err := ask(c.t, c.conns[server], "$JS.API.STREAM.INFO."+stream, "")
	if err != nil || json.Unmarshal(m.Data, &info) != nil || info.Cluster == nil {
		c.t.Fatalf("no info of stream %s: %v", stream, err)
	}
	return info
}

func (c *limitedCluster) leader(server int, stream string) int {
	return int(c.info(server, stream).Cluster.Leader[1] - '0')
}

// watch creates a push watcher of stream W that fails over. more is added to its configuration.
func (c *limitedCluster) watch(server int, name, more string) int {
	if c.subscriber != 0 {
		c.subscribe(c.subscriber, "d."+name)
	}
	return c.ask(server, "$JS.API.CONSUMER.CREATE.W."+name, fmt.Sprintf(`{"stream_name":"W","config":{"name":%q,"deliver_subject":"d.%[1]s",
		"ack_policy":"none","mem_storage":true,"num_replicas":1,"max_deliver":1,"flow_control":true,"idle_heartbeat":5000000000%s}}`, name, more))
}

func (c *limitedCluster) watchers(server int, prefix string, n int) int {
	return c.accepted(n, 10026, func(i int) int { return c.watch(server, fmt.Sprint(prefix, i), "") })
}

func (c *limitedCluster) subscribe(server int, subject string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second) // Flush uses pooled timers; see ask.
	defer cancel()
	if _, err := c.conns[server].SubscribeSync(subject); err != nil || c.conns[server].FlushWithContext(ctx) != nil {
		c.t.Fatal("cannot subscribe", err)
	}
}

func TestConsumerLimitHoldsAcrossStepDowns(t *testing.T) {
	for name, limit := range map[string][2]string{"account": {"max_consumers: 5", ""}, "stream": {"max_streams: 9", `,"max_consumers":5`}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newLimitedCluster(t, limit[0])
				c.must(1, "$JS.API.STREAM.CREATE.W", `{"name":"W","num_replicas":3`+limit[1]+`}`)
				c.subscriber = 1
				c.must(1, "$JS.API.CONSUMER.CREATE.W.durable", `{"stream_name":"W","config":{"durable_name":"durable"}}`)
				c.watchers(1, "first", 2)
				for round, want := range []int{2, 0, 0} {
					c.must(1, "$JS.API.STREAM.LEADER.STEPDOWN.W", "")
					if got := c.watchers(1+round, fmt.Sprint("r", round, "w"), 8); got != want {
						t.Fatalf("step-down %d: %d watchers accepted, want %d", round, got, want)
					}
					if code := c.watch(2, "first0", ""); code != 0 {
						t.Fatalf("repeating a creation: error %d", code)
					}
				}
				if code := c.ask(1, "$JS.API.CONSUMER.CREATE.W.more", `{"stream_name":"W","config":{"durable_name":"more"}}`); code != 10026 {
					t.Errorf("a durable consumer beyond the limit: error %d", code)
				}
				c.must(1, "$JS.API.CONSUMER.DELETE.W.first0", "")
				if got := c.watchers(3, "last", 3); got != 1 {
					t.Errorf("%d watchers replace a deleted one", got)
				}

				// A client that replaces its watcher does not wait for the deletion of the old one.
				deleted := time.AfterFunc(50*time.Millisecond, func() { _ = c.conns[1].Publish("$JS.API.CONSUMER.DELETE.W.first1", nil) })
				defer deleted.Stop()
				if code := c.watch(1, "resumed", resumeAtOne); code != 0 {
					t.Errorf("resuming a watch: error %d", code)
				}
			})
		})
	}
}

const resumeAtOne = `,"deliver_policy":"by_start_sequence","opt_start_seq":1`

func TestConsumerLimitCountsWatchersThatFailOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLimitedCluster(t, "max_consumers: 5")
		c.must(1, "$JS.API.STREAM.CREATE.W", `{"name":"W","num_replicas":3}`)
		lost := c.leader(1, "W")
		other := lost%3 + 1
		c.subscriber = lost
		c.watchers(lost, "w", 5)
		c.subscriber = 0
		time.Sleep(time.Second)
		c.stop(lost)
		if got := c.watchers(other, "early", 5); got != 0 {
			t.Fatalf("%d watchers took the places of those whose clients are reconnecting", got)
		}
		for i := range 3 {
			c.subscribe(other, fmt.Sprint("d.w", i))
		}
		c.subscribe(other, "d.resumed")
		if code := c.watch(other, "resumed", resumeAtOne); code != 0 { // The fourth client replaces its watcher itself.
			t.Fatalf("resuming a watch: error %d", code)
		}
		time.Sleep(10 * time.Second) // The fifth client does not return.
		if got := c.watchers(other, "late", 5); got != 1 {
			t.Errorf("%d watchers accepted, want 1", got)
		}
		if got := c.info(other, "W").State.Consumers; got != 5 {
			t.Errorf("%d consumers, want 5", got)
		}
	})
}

func TestConsumerLimitHoldsAcrossRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLimitedCluster(t, "max_consumers: 5")
		c.must(1, "$JS.API.STREAM.CREATE.W", `{"name":"W","placement":{"tags":["n1"]}}`)
		c.subscriber = 2
		c.watchers(2, "w", 5)
		time.Sleep(2 * time.Second)
		c.stop(1)
		c.start(1, c.conf, 1, 2, 3)
		for round := range 10 {
			time.Sleep(100 * time.Millisecond)
			if got := c.watchers(2, fmt.Sprint("r", round, "w"), 5); got != 0 {
				t.Fatalf("%d more watchers accepted", got)
			}
		}
		time.Sleep(2 * time.Second)
		if got := c.info(2, "W").State.Consumers; got != 5 {
			t.Errorf("%d consumers, want 5", got)
		}
	})
}
