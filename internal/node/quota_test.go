package node

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Pipelined writes to streams with different leaders fill the account, and exceed its limit by less than an eighth. That
// holds only while the servers answer each other within a second, which the fake clock guarantees.
func TestClusterQuotaHoldsAcrossLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, size = 1 << 20, 8 << 10
		c := newTestCluster(t)
		for i := 1; i <= 3; i++ {
			c.start(i, `jetstream { store_dir: "/data" }
				accounts { A { users: [{user: a, password: a}], jetstream { max_file: 1MB } } }
				no_auth_user: a`, 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		clients := make(map[string]jetstream.JetStream)
		for i := 1; i <= 3; i++ {
			name := fmt.Sprint("n", i)
			_, clients[name] = c.connect(i)
			cfg := jetstream.StreamConfig{Name: name, Placement: &jetstream.Placement{Tags: []string{name}}}
			if _, err := clients[name].CreateStream(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
		}
		var acks []jetstream.PubAckFuture
		for range limit / size {
			for name, js := range clients {
				ack, err := js.PublishAsync(name, make([]byte, size))
				if err != nil {
					t.Fatal(err)
				}
				acks = append(acks, ack)
			}
		}
		stored, last := 0, make(map[string]uint64)
		for _, ack := range acks {
			select {
			case ok := <-ack.Ok():
				if ok.Sequence != last[ok.Stream]+1 {
					t.Fatalf("stream %s stored sequence %d after %d", ok.Stream, ok.Sequence, last[ok.Stream])
				}
				stored, last[ok.Stream] = stored+size, ok.Sequence
			case err := <-ack.Err():
				if refused, ok := errors.AsType[*jetstream.APIError](err); !ok || refused.ErrorCode != 10002 {
					t.Fatal(err)
				}
			case <-time.After(time.Minute):
				t.Fatal("a write has no reply")
			}
		}
		if stored < limit*3/4 || stored > limit+limit/8 {
			t.Errorf("%d bytes are stored under a limit of %d", stored, limit)
		}
	})
}
