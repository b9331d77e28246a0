package consumer

import (
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

// A packed listing delivers exactly what one with its view does, whatever is overwritten.
func TestPackedListing(t *testing.T) {
	for seed := range int64(50) {
		random := rand.New(rand.NewSource(seed))
		s, observers := newTestStream(t, 1+random.Intn(2)), map[observer][]string{}
		change := func(n int) {
			s.begin()
			for range n {
				s.put(fmt.Sprint("k.", random.Intn(200)), strings.Repeat("v", random.Intn(300)))
			}
			s.commit(observers)
		}
		change(400)
		cfg := api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject, DeliverSubject: "d", MaxDeliver: 1, AckPolicy: api.AckNone, HeadersOnly: true}
		var releases [2]int
		var listings [2]*Consumer
		var got [2][]string
		for i := range listings {
			listings[i] = New(s.engine, Spec{Stream: "S", Name: "C", Config: cfg, Start: StartOf(s.engine, &cfg), First: released{s.engine.Freeze(), &releases[i]}}, nil, 0)
			observers[consumerObserver{listings[i]}] = nil
		}
		packed, packAt := listings[1], random.Intn(4)
		for step := 0; step < 20 || packed.Pending() > 0; step++ {
			if step == packAt {
				if _, ok := packed.PackListing(s.engine, 100); ok || releases[1] != 0 {
					t.Fatalf("seed %d: it was packed beyond the bound", seed)
				}
				if bytes, ok := packed.PackListing(s.engine, 1<<20); !ok || releases[1] != 1 || bytes > 20*200 || !packed.Packed() {
					t.Fatalf("seed %d: packed into %d bytes: %v; released %d times", seed, bytes, ok, releases[1])
				}
			}
			most := 1 + random.Intn(30)
			for i, c := range listings {
				turn := Turn{Reader: s.engine, MsgsMax: most, BytesMax: 1 << 30, Interest: func(string, string) bool { return true }}
				c.Run(&turn)
				for _, o := range turn.Out {
					got[i] = append(got[i], fmt.Sprintf("%s %s %q", o.Subject, o.Reply, o.Header))
				}
			}
			if step < 10 {
				change(30)
			}
		}
		if !slices.Equal(got[0], got[1]) || packed.Packed() || releases != [2]int{1, 1} {
			t.Fatalf("seed %d: %d deliveries differ from %d, or the views were released %v times", seed, len(got[1]), len(got[0]), releases)
		}
	}
}

func TestPackedListingSendsNoEmptyValues(t *testing.T) {
	s := newTestStream(t, 1)
	s.begin()
	s.put("k.1", "value")
	s.commit(nil)
	cfg := api.ConsumerConfig{DeliverPolicy: api.DeliverLastPerSubject, DeliverSubject: "d", AckPolicy: api.AckNone, HeadersOnly: true}
	c := New(s.engine, Spec{Stream: "S", Name: "C", Config: cfg, Start: StartOf(s.engine, &cfg), First: s.engine.Freeze()}, nil, 0)
	c.PackListing(s.engine, 1<<20)
	cfg.HeadersOnly = false
	c.Update(s.engine, cfg)
	turn := Turn{Reader: s.engine, MsgsMax: 10, BytesMax: 1 << 30, Interest: func(string, string) bool { return true }}
	c.Run(&turn)
	if len(turn.Out) != 1 || string(turn.Out[0].Data) != "value" {
		t.Errorf("after an update that asks for values: %+v", turn.Out)
	}
}
