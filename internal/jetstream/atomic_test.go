package jetstream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/tenant"
)

// batched publishes the messages of a batch in this order and returns the replies.
func (s *server) batched(id string, all ...string) (answers []string) {
	s.t.Helper()
	for i, what := range all {
		subj, more, _ := strings.Cut(what, " ")
		header := fmt.Sprintf("NATS/1.0\r\nNats-Batch-Id: %s\r\nNats-Batch-Sequence: %d\r\n", id, i+1)
		if more != "" {
			header += strings.ReplaceAll(more, " ", "\r\n") + "\r\n"
		}
		answers = append(answers, s.request(subj, header+"\r\n", what).data)
	}
	return answers
}

// All messages of a batch are visible once the last one is acknowledged, and none before.
func TestAtomicBatch(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"S","subjects":["s.>"],"allow_atomic":true}`)
	s.create(`{"name":"P","subjects":["p.>"]}`)
	if got := s.batched("one", "s.a", "s.b"); got[0] != "" || got[1] != "" {
		t.Errorf("messages of an open batch are answered with %q", got)
	}
	if n := s.info("S").State.Msgs; n != 0 {
		t.Errorf("%d messages of an open batch are stored", n)
	}
	for i, c := range []struct {
		all  []string
		last string
		msgs uint64
	}{
		{[]string{"s.a", "s.b", "s.c Nats-Batch-Commit:1"}, `"seq":3,"batch":"b0","count":3`, 3},
		{[]string{"s.a", "s.b", "s.c Nats-Batch-Commit:eob"}, `"seq":5,"batch":"b1","count":2`, 5},
		{[]string{"s.a Nats-Batch-Commit:1"}, `"seq":6,"batch":"b2","count":1`, 6},
		{[]string{"s.a", "s.b Nats-Batch-Commit:x"}, `10200`, 6},
		{[]string{"s.a Nats-Batch-Commit:eob"}, `10176`, 6},
		{[]string{"s.a", "s.b Nats-Required-Api-Level:99"}, `10185`, 6},
		{[]string{"s.a", "s.b Nats-Expected-Last-Subject-Sequence:99 Nats-Batch-Commit:1"}, `10071`, 6},
		{[]string{"p.a Nats-Batch-Commit:1"}, `10174`, 6},
	} {
		got := s.batched(fmt.Sprint("b", i), c.all...)
		if !strings.Contains(got[len(got)-1], c.last) {
			t.Errorf("%v: %q, want %s", c.all, got, c.last)
		}
		if n := s.info("S").State.Msgs; n != c.msgs {
			t.Errorf("%v: %d messages, want %d", c.all, n, c.msgs)
		}
	}
	// A gap abandons a batch, and the messages after it are rejected.
	header := "NATS/1.0\r\nNats-Batch-Id: one\r\nNats-Batch-Sequence: %d\r\nNats-Batch-Commit: 1\r\n\r\n"
	for _, n := range []int{5, 3} {
		if got := s.request("s.a", fmt.Sprintf(header, n), "").data; !strings.Contains(got, "10176") {
			t.Errorf("number %d: %s", n, got)
		}
	}
	own := s.service.tenants.Get("$G")
	if n := own.AtomicBatches.Held(); n != 0 {
		t.Errorf("%d batches are still open", n)
	}
	// The bytes of open batches are bounded.
	if n := own.BatchBytes.Held(); n != 0 {
		t.Errorf("%d bytes of batches are still held", n)
	}
	own.BatchBytes.Add(tenant.BatchBytesMax)
	if got := s.batched("large", "s.a")[0]; !strings.Contains(got, "10210") {
		t.Errorf("a message for which there is no room: %q", got)
	}
	own.BatchBytes.Add(-tenant.BatchBytesMax)
	// The number of open batches is bounded.
	const batchesMax = 50 // as in nats-server
	for i := range batchesMax + 1 {
		got := s.batched(fmt.Sprint("open", i), "s.a")[0]
		if full := i == batchesMax; strings.Contains(got, "10210") != full {
			t.Errorf("batch %d: %q", i, got)
		}
	}
}
