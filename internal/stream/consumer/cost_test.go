package consumer

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

func pullConsumer(t *testing.T, s *testStream, cfg api.ConsumerConfig) *Consumer {
	stream := &api.StreamConfig{Name: "S", Subjects: []string{"k.>"}, Replicas: 1}
	cfg.Durable = "c"
	Normalize(&cfg, stream)
	if err := Check(&cfg, stream, Limits{}); err != nil {
		t.Fatal(err)
	}
	return New(s.engine, Spec{Stream: "S", Name: "c", Config: cfg, Start: StartOf(s.engine, &cfg)}, nil, 1)
}

func TestOnlyPinnedGroupsHaveState(t *testing.T) {
	s := newTestStream(t, 0)
	s.begin()
	s.put("k.a", "v")
	s.commit(nil)
	cfg := api.ConsumerConfig{PriorityPolicy: api.PriorityPinnedClient, AckPolicy: api.AckExplicit}
	for i := range 1000 {
		cfg.PriorityGroups = append(cfg.PriorityGroups, fmt.Sprint("g", i))
	}
	c := pullConsumer(t, s, cfg)
	turn := &Turn{Reader: s.engine, Now: 1, MsgsMax: 10, BytesMax: 1 << 20, Interest: func(string, string) bool { return true }}
	c.Ask(Pull{Reply: "r", Group: "g700"}, turn)
	c.Run(turn)
	if groups := c.Info(1).PriorityGroups; len(groups) != 1000 || groups[700].PinnedClientID == "" || len(c.pins.byGroup) != 1 {
		t.Fatalf("%d groups are reported, and %d have state", len(groups), len(c.pins.byGroup))
	}
	cfg = *c.Config()
	cfg.PriorityGroups = []string{"new"}
	c.Update(s.engine, cfg)
	if c.hasGroup("g700") || !c.hasGroup("new") {
		t.Error("the groups did not change with the configuration")
	}
}

func TestLongPullQueueIsNotSweptOnEveryTurn(t *testing.T) {
	const n = 5000
	s := newTestStream(t, 0)
	c := pullConsumer(t, s, api.ConsumerConfig{MaxWaiting: n, AckPolicy: api.AckExplicit})
	lookups, gone := 0, ""
	turn := &Turn{Reader: s.engine, Now: 1, MsgsMax: 10, BytesMax: 1 << 20}
	turn.Interest = func(reply, _ string) bool { lookups++; return reply != gone }
	for i := range 2 * n { // Half of them are refused.
		turn.Reset(turn.Now + int64(time.Microsecond))
		c.Ask(Pull{Reply: fmt.Sprint("r", i), Expires: time.Minute}, turn)
		c.Run(turn)
	}
	if most := maxWaitingDefault*maxWaitingDefault + 10*n; lookups > most || c.pulls.len() != n {
		t.Fatalf("%d lookups for %d waiting requests, want at most %d", lookups, c.pulls.len(), most)
	}

	// Between sweeps, a message still does not go to a client that has left.
	gone = "r0"
	s.begin()
	s.put("k.a", "v")
	s.commit(nil)
	c.Stored(1)
	turn.Reset(turn.Now)
	c.Run(turn)
	if out := turn.Out; len(out) != 2 || !strings.Contains(string(out[0].Header), "408") || out[1].To != "r1" {
		t.Fatalf("sent %+v", out)
	}

	for turns := 0; c.pulls.len() > 0; turns++ {
		if turns > 100 || c.Deadline() == 0 {
			t.Fatalf("%d requests do not expire", c.pulls.len())
		}
		turn.Reset(c.Deadline())
		c.Run(turn)
	}
	if c.PullMemory() != 0 {
		t.Errorf("an empty queue takes %d bytes", c.PullMemory())
	}
}
