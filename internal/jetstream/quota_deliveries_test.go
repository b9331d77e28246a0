package jetstream

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

const (
	deliveriesAllowed = auxFloor / 512
	backlogMsgs       = 35_000 // Four consumers exceed the allowance.
)

// startWithBacklog starts a server with a file quota, and fills stream P.
func startWithBacklog(t *testing.T, storage string) *server {
	s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return -1, 8 << 20 } })
	s.create(fmt.Sprintf(`{"name":"P","storage":%q}`, storage))
	s.burst(backlogMsgs, func(int) (string, string, string) { return "P", "", "" })
	s.listenToDeliveries()
	return s
}

func (s *server) listenToDeliveries() {
	s.account.Subscribe("D.*", "", func(*broker.Msg) {})
	time.Sleep(time.Second)
}

// pushAll creates a push consumer of stream P without a max_ack_pending, and lets it deliver.
func (s *server) pushAll(name, more string) {
	s.t.Helper()
	s.ok(apiPrefix+"CONSUMER.CREATE.P."+name, fmt.Sprintf(
		`{"stream_name":"P","config":{"name":%q,"deliver_subject":"D.%[1]s","max_ack_pending":-1,"inactive_threshold":%d,%s}}`, name, time.Hour, more))
	time.Sleep(time.Second)
}

func durableAckAll(name string) string {
	return fmt.Sprintf(`"durable_name":%q,"ack_policy":"all","ack_wait":%d`, name, time.Hour)
}

func (s *server) expectDelivered(name string, want int) {
	s.t.Helper()
	var info api.ConsumerInfo
	if err := json.Unmarshal([]byte(s.ok(apiPrefix+"CONSUMER.INFO.P."+name, "").data), &info); err != nil {
		s.t.Fatal(err)
	}
	if got := int(info.Delivered.Stream); got != want {
		s.t.Fatalf("consumer %s has delivered %d messages, want %d", name, got, want)
	}
}

func (s *server) ackThrough(name string, seq int) {
	s.request(fmt.Sprintf("$JS.ACK.P.%s.1.%d.%[2]d.1.0", name, seq), "", "")
	time.Sleep(time.Second)
}

func TestUnacknowledgedDeliveriesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWithBacklog(t, "file")
		for _, name := range []string{"w", "x", "y", "z", "a"} {
			s.pushAll(name, durableAckAll(name))
		}
		const rest = deliveriesAllowed - 3*backlogMsgs
		s.expectDelivered("z", rest)
		s.expectDelivered("a", 16)

		s.pushAll("watcher", `"ack_policy":"none"`)
		s.expectDelivered("watcher", backlogMsgs)
		s.marker("P", "Nats-Msg-Id: 1") // Message ids have their own allowance.
		s.ok(apiPrefix+"STREAM.MSG.DELETE.P", fmt.Sprintf(`{"seq":%d}`, backlogMsgs+1))

		s.restart()
		s.listenToDeliveries()
		s.expectDelivered("z", rest)
		s.expectDelivered("a", 16)

		s.ackThrough("a", 10) // A consumer can always refill its minimum.
		s.expectDelivered("a", 26)
		s.ok(apiPrefix+"CONSUMER.DELETE.P.a", "")
		s.ackThrough("w", 1000) // Another consumer's acknowledgements free space too.
		s.expectDelivered("z", rest+1000)
		s.ok(apiPrefix+"CONSUMER.DELETE.P.x", "")
		time.Sleep(time.Second)
		s.expectDelivered("z", backlogMsgs)
	})
}

// The server also remembers each message that has used up max_deliver, and the deliveries of unreplicated consumers.
func TestExhaustedAndUnreplicatedDeliveriesCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWithBacklog(t, "file")
		const once = `"ack_policy":"explicit","max_deliver":1,"ack_wait":1000000`
		s.pushAll("a", `"durable_name":"a",`+once)
		s.pushAll("b", once)
		s.pushAll("c", fmt.Sprintf(`"ack_policy":"explicit","ack_wait":%d`, time.Hour))
		s.pushAll("z", durableAckAll("z"))
		time.Sleep(10 * time.Second)
		s.expectDelivered("z", deliveriesAllowed-3*backlogMsgs)
		s.ok(apiPrefix+"CONSUMER.DELETE.P.c", "")
		time.Sleep(time.Second)
		s.expectDelivered("z", backlogMsgs)
	})
}

func TestDeliveriesWithoutAQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWithBacklog(t, "memory")
		for _, name := range []string{"w", "x", "y", "z"} {
			s.pushAll(name, `"ack_policy":"explicit"`)
		}
		s.expectDelivered("z", backlogMsgs)
	})
}

func TestRestoredDeliveriesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return -1, 8 << 20 } })
		state := backup.ConsumerState{Delivered: api.SequenceInfo{Stream: backlogMsgs}, Pending: make(map[uint64]backup.Pending)}
		messages := make([]storage.Message, backlogMsgs)
		for i := range messages {
			messages[i], state.Pending[uint64(i+1)] = storage.Message{Subject: "r", Time: 1}, backup.Pending{Timestamp: 1}
		}
		var consumers []*backup.Consumer
		for i := range 4 {
			consumers = append(consumers, &backup.Consumer{Config: api.ConsumerConfig{Durable: fmt.Sprint("c", i), AckPolicy: api.AckExplicit}, State: state})
		}
		if r := s.restore(`{"name":"R"}`, "", archiveOf(t, consumers, 1, messages...), 0); r.Error != nil {
			t.Fatalf("a backup that slightly exceeds the allowance: %v", r.Error)
		}
		time.Sleep(10 * time.Second)
		r := s.restore(`{"name":"Q"}`, "", archiveOf(t, consumers[:1], 1, messages...), 0)
		if r.Error == nil || !strings.Contains(r.Error.Description, "unacknowledged deliveries") {
			t.Fatalf("a restore into a full account: %v", r.Error)
		}
	})
}
