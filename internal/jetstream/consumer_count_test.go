package jetstream

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// loopback is a network that returns each frame to its router, as if the addressed server had sent it.
type loopback struct{ router *forward.Router }

func (*loopback) Self() uint64           { return 0 }
func (*loopback) Reachable(uint64) bool  { return true }
func (*loopback) Responsive(uint64) bool { return true }
func (*loopback) Silent(uint64) bool     { return false }
func (*loopback) Flush(uint64)           {}

func (l *loopback) Ask(to uint64, _ peer.Flow, kind peer.Kind, head, body []byte) error {
	l.Reply(to, kind, head, body)
	return nil
}

func (l *loopback) Reply(to uint64, kind peer.Kind, head, body []byte) {
	go l.router.Receive(to, kind, slices.Concat(head, body))
}

// A replica of 0.13 does not report that its count has changed.
func TestConsumerCountIsReusedOnlyIfItsReplicaNotifies(t *testing.T) {
	for answer, want := range map[string]int{`{"total":7}`: 2, `{"total":7,"notifies":true}`: 1} {
		synctest.Test(t, func(t *testing.T) {
			s := startServer(t, nil)
			s.create(keyBucket("b", ""))
			network, replicas, asked := new(loopback), new(Service), 0
			network.router = forward.NewRouter(network, nil)
			replicas.remote = forward.NewRequests(network.router, func(by forward.Origin, _, _ string, _ []byte) bool {
				asked++
				replicas.remote.Answer(by, false, []byte(answer))
				return true
			})
			defer replicas.remote.Close()

			c, counts := &call{svc: s.service, account: &account{svc: replicas, broker: s.account}}, make(chan int, 1)
			for range 2 {
				c.countForInfo(s.cluster.Stream("$G", "KV_b"), func(count int) { counts <- count })
				if count := <-counts; count != 7 {
					t.Fatalf("the count is %d after the answer %s", count, answer)
				}
			}
			if asked != want {
				t.Errorf("a replica that answers %s was asked %d times, want %d", answer, asked, want)
			}
		})
	}
}
