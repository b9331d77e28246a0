package stream

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func headerOf(lines ...string) []byte {
	return []byte(header.Line + strings.Join(lines, "\r\n") + "\r\n\r\n")
}

// The estimate before a command, the size after it and the size after a restart must agree.
func TestAuxiliaryGrowthIsExact(t *testing.T) {
	w := newWorld(t)
	w.now = time.Hour
	w.configure(`{"name":"KV_a","subjects":["$KV.a.>"],"max_msgs_per_subject":1,"duplicate_window":60000000000,"allow_msg_schedules":true,"allow_atomic":true}`)
	sourcing := *w.s.Config()
	sourcing.AllowMsgSchedules, sourcing.Sources = false, []*api.StreamSource{{Name: "O"}}
	source := sourcing.Sources[0].Key()
	create := func(description string) []byte {
		c := consumer.Create{Config: api.ConsumerConfig{Name: "c", Durable: "c", Description: description}}
		return append([]byte{byte(KindConsumer)}, c.Encode()...)
	}
	schedule := AppendPublish(nil, "a.s", headerOf("Nats-Schedule: @every 1h", "Nats-Schedule-Target: a.t"), nil)
	for _, step := range []struct {
		name    string
		command []byte
		grows   bool
	}{
		{"no id", AppendPublish(nil, "a.a", nil, nil), false},
		{"an id", AppendPublish(nil, "a.a", headerOf("Nats-Msg-Id: 1"), nil), true},
		{"a duplicate", AppendPublish(nil, "a.a", headerOf("Nats-Msg-Id: 1"), nil), false},
		{"an id behind a status line", AppendPublish(nil, "a.a", []byte("Nats-Msg-Id: 1\r\nNats-Msg-Id: other\r\n\r\n"), nil), true},
		{"a trial", EncodeTrial("a.a", headerOf("Nats-Msg-Id: 2"), nil), false},
		{"a batch", EncodeBatch(AppendMember(AppendMember(nil, "a.a", headerOf("Nats-Msg-Id: 3"), nil), "a.b", headerOf("Nats-Msg-Id: 4"), nil)), true},
		{"a schedule", schedule, true},
		{"a replaced schedule", schedule, false},
		{"a lease", EncodeLeases(KindLeaseGrant, api.LeaseID(1, time.Hour)), true},
		{"a consumer", create(""), true},
		{"the same consumer", create(""), false},
		{"a larger consumer", create("text"), true},
		{"a source", EncodeConfigure(&Configure{Config: sourcing, Revision: 2, Created: 1}), false},
		{"a first copy", AppendCopied(nil, &Copied{Source: source, Origin: 1, Seq: 1, Subject: "o"}), true},
		{"a second copy", AppendCopied(nil, &Copied{Source: source, Origin: 1, Prev: 1, Seq: 2, Subject: "o"}), false},
		{"a copy of a recreated origin", AppendCopied(nil, &Copied{Source: source, Origin: 2, Seq: 1, Subject: "o"}), false},
		{"a copy with an id", AppendCopied(nil, &Copied{Source: source, Origin: 2, Prev: 1, Seq: 2, Subject: "o", Header: headerOf("Nats-Msg-Id: 5")}), true},
	} {
		before, estimate := w.s.AuxiliaryBytes(), w.s.AuxiliaryGrowth(&Proposal{Encoded: step.command}, w.s.Config())
		if r := w.apply(step.command)[0]; r.Err != nil {
			t.Fatalf("%s: %v", step.name, r.Err)
		}
		if grown := w.s.AuxiliaryBytes() - before; grown != estimate || step.grows != (grown > 0) {
			t.Errorf("%s: grew by %d, estimated %d", step.name, grown, estimate)
		}
		if reopened, err := Open(w.engine, replica.Entry{}); err != nil || reopened.AuxiliaryBytes() != w.s.AuxiliaryBytes() {
			t.Fatalf("%s: %d bytes, but %d after a restart: %v", step.name, w.s.AuxiliaryBytes(), reopened.AuxiliaryBytes(), err)
		}
	}
	w.now += 2 * time.Minute
	w.apply(EncodePurge(&Purge{}), EncodeLeases(KindLeaseRevoke, api.LeaseID(1, time.Hour)),
		append([]byte{byte(KindConsumerGone)}, (&consumer.Gone{Name: "c"}).Encode()...))
	for _, c := range w.s.OrphanedSchedules() {
		w.apply(EncodeScheduled(&Scheduled{Schedule: c}))
	}
	if left := w.s.AuxiliaryBytes(); left != positionBytes(source) {
		t.Errorf("%d bytes are left, want only the source position", left)
	}
}

func TestReplacedSchedulesLeaveTheIndex(t *testing.T) {
	var s schedules
	for seq := range uint64(100_000) {
		s.set(Schedule{Subject: fmt.Sprint("s.", seq%2), Seq: seq + 1, At: 1})
	}
	if due, _ := s.due(0, 0); len(due) != 0 || len(s.next) > 1000 {
		t.Errorf("the index has %d entries for 2 schedules", len(s.next))
	}
	if due, _ := s.due(1, 10); len(due) != 2 {
		t.Errorf("%d schedules are due, want 2", len(due))
	}
}

func TestExpiredIDsReleaseTheirMemory(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"duplicate_window":60000000000,"max_msgs":1}`)
	put := func(i int) []byte { return AppendPublish(nil, "a.a", headerOf(fmt.Sprint("Nats-Msg-Id: ", i)), nil) }
	var burst [][]byte
	for i := range 2 * shrinkMin {
		burst = append(burst, put(i))
	}
	w.apply(burst...)
	w.now += 40 * time.Second
	w.apply(put(-1))
	w.now += 40 * time.Second
	if !w.s.HasExpiredIDs(int64(w.now)) {
		t.Error("the expired ids are not reported")
	}
	w.apply(EncodeExpire())
	if n := cap(w.s.dedup.queue); n > shrinkMin || w.s.HasExpiredIDs(int64(w.now)) {
		t.Errorf("the queue has room for %d ids, or still has expired ones", n)
	}
	if !w.apply(put(-1))[0].Duplicate {
		t.Error("the remaining id is forgotten")
	}
}
