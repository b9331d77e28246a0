package jetstream

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// stuck is the socket of a client that reads nothing.
type stuck struct{}

func (stuck) Offer([]byte) (int, bool, error) { return 0, true, nil }
func (stuck) Acknowledged() uint64            { return 0 }
func (stuck) StartWriter()                    {}
func (stuck) Abort(bool, error)               {}
func (stuck) Flushed()                        {}

// Clients that do not read their replies do not block other clients.
func TestSlowReadersOfBatches(t *testing.T) { synctest.Test(t, testSlowReadersOfBatches) }

func testSlowReadersOfBatches(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"S","subjects":["s"],"storage":"memory","allow_direct":true}`)
	for range 4000 {
		s.publish("s", "", strings.Repeat("v", 5000))
	}
	s.await("S", hasMsgs(4000))
	slow := s.account.Broker().NewClient(1, stuck{}, 1<<30)
	slow.Bind(s.account, broker.Identity{}, broker.Traits{Headers: true})
	if err := slow.Subscribe("slow", "", "1"); err != nil {
		t.Fatal(err)
	}
	var out broker.Batch
	for range 2*runtime.GOMAXPROCS(0) + 8 {
		slow.Publish(&out, nil, []byte("$JS.API.DIRECT.GET.S"), []byte("slow"), nil, []byte(`{"seq":1,"batch":4000}`))
	}
	begun := time.Now()
	s.info("S")
	if took := time.Since(begun); took > 2*time.Second {
		t.Errorf("another client waited for %v", took)
	}
}
