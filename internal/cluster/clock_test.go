package cluster

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
)

const oneYear = 365 * 24 * time.Hour

// skewedTrio is a cluster with one bucket, whose servers' wall clocks can be set.
type skewedTrio struct {
	*trio
	skews map[string]*atomic.Int64
}

func newSkewedTrio(t *testing.T, replicas int) skewedTrio {
	c := skewedTrio{prepareTrio(t, 3), map[string]*atomic.Int64{"n0": {}, "n1": {}, "n2": {}}}
	c.more = func(o *Options) {
		skew := c.skews[o.Name]
		o.WallClock = func() int64 { return time.Now().UnixNano() + skew.Load() }
	}
	c.startAll()
	c.formatRecorded()
	cfg := bucket("b", replicas, api.FileStorage)
	cfg.AllowMsgTTL = true
	create(t, c.servers[0], cfg)
	return c
}

// setAll sets every clock, and waits until the servers have compared them.
func (c skewedTrio) setAll(skew time.Duration) {
	for _, s := range c.skews {
		s.Store(int64(skew))
	}
	time.Sleep(3 * clockSampled)
}

func (c skewedTrio) leading() *Stream { return c.servers[c.leaderOf("KV_b")].Stream("$G", "KV_b") }

func (c skewedTrio) restartLeader() {
	i := c.leaderOf("KV_b")
	if err := c.servers[i].Close(); err != nil {
		c.t.Fatal(err)
	}
	c.start(i)
	c.formed(i)
}

// lockLastsAMinute takes a lock with that TTL and calls disturb three times while it is held.
func (c skewedTrio) lockLastsAMinute(disturb func()) {
	c.t.Helper()
	header := []byte("NATS/1.0\r\nNats-TTL: 1m\r\n\r\n")
	if _, err := call(c.t, func(done func(any, error)) {
		c.leading().Propose(stream.AppendPublish(nil, "$KV.b.lock", header, []byte("v")), WaiterFunc(done))
	}); err != nil {
		c.t.Fatal(err)
	}
	taken := time.Now()
	for range 3 {
		time.Sleep(10 * time.Second)
		disturb()
	}
	time.Sleep(time.Until(taken.Add(59 * time.Second)))
	if _, err := get(c.t, c.leading(), "$KV.b.lock"); err != nil {
		c.t.Errorf("the lock is gone after 59 s: %v", err)
	}
	time.Sleep(2 * time.Second)
	if _, err := get(c.t, c.leading(), "$KV.b.lock"); err == nil {
		c.t.Error("the lock is held after 61 s")
	}
}

func TestTTLAfterAllClocksWereAhead(t *testing.T) {
	for _, by := range []time.Duration{20 * time.Second, oneYear} {
		runInBubble(t, by.String(), func(t *testing.T) {
			c := newSkewedTrio(t, 3)
			c.setAll(by)
			c.putAnywhere(0, "KV_b", "$KV.b.early", "v")
			c.setAll(0)
			c.lockLastsAMinute(c.restartLeader)
		})
	}
}

// The correction is a step forward, which must not be added to the offset that the wrong clocks caused.
func TestTTLWhileAllClocksAreBehind(t *testing.T) {
	runInBubble(t, "corrected at a restart", func(t *testing.T) {
		c := newSkewedTrio(t, 3)
		skews := []time.Duration{-oneYear, -oneYear, 0}
		c.lockLastsAMinute(func() {
			c.setAll(skews[0])
			skews = skews[1:]
			c.restartLeader()
		})
	})
}

func TestOneWrongClockIsOutvoted(t *testing.T) {
	for name, replicas := range map[string]int{"one replica": 1, "three replicas": 3} {
		runInBubble(t, name, func(t *testing.T) {
			c := newSkewedTrio(t, replicas)
			wrong := c.leaderOf("KV_b")
			c.lockLastsAMinute(func() {
				c.skews[c.servers[wrong].ServerName()].Store(int64(oneYear))
				c.putAnywhere(wrong, "KV_b", "$KV.b.k", "v")
				c.restartLeader()
			})
			if ahead := time.Duration(c.leading().Machine().NewestTime() - time.Now().UnixNano()); ahead > 0 {
				t.Errorf("a message is stamped %s ahead", ahead)
			}
			for i, s := range c.servers {
				if skew := s.ClockSkew(); (skew > oneYear-time.Second) != (i == wrong) {
					t.Errorf("%s reports a skew of %s", s.ServerName(), skew)
				}
			}
		})
	}
}

// clockSampled is how long a server collects samples of a peer's clock.
const clockSampled = 2 * time.Second
