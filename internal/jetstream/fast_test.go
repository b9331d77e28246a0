package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/tenant"
)

// fast publishes a member of a fast batch: "BATCH.FLOW.GAPS.SEQUENCE.OPERATION HEADER".
func (s *server) fast(what string) {
	tokens, header, _ := strings.Cut(what, " ")
	var h []byte
	if header != "" {
		h = []byte("NATS/1.0\r\n" + header + "\r\n\r\n")
	}
	var out broker.Batch
	defer out.Flush()
	s.account.Publish(&out, "s.a", "_INBOX.f."+tokens+broker.FastBatchSuffix, h, []byte(tokens))
}

// told waits for the given number of replies.
func (s *server) told(n int) (answers []string) {
	s.t.Helper()
	for range n {
		select {
		case m := <-s.inbox:
			answers = append(answers, m.data)
		case <-time.After(10 * time.Second):
			s.t.Fatalf("no more than %q", answers)
		}
	}
	return answers
}

// The publisher of a fast batch receives its progress in order, and finally what was stored. Each case lists the
// published messages and the expected replies.
func TestFastBatch(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"S","subjects":["s.>"],"allow_batched":true}`)
	const ack, gap, refused = `{"type":"ack","seq":%d,"msgs":%d}`, `{"type":"gap","last_seq":%d,"seq":%d}`, `{"type":"err","seq":%d,`
	wrong := " Nats-Expected-Last-Sequence: 999"
	for _, c := range []struct {
		all  string
		want []string
	}{
		{"b.0.fail.1.2", []string{`"seq":1,"batch":"b","count":1`}},
		{"b.2.fail.1.0,b.2.fail.2.1", []string{fmt.Sprintf(ack, 0, 2), fmt.Sprintf(ack, 2, 2)}},
		{"b.2.fail.3.3", []string{`"seq":3,"batch":"b","count":2`}},
		{"b.9.fail.1.0,b.9.fail.3.1", []string{fmt.Sprintf(ack, 0, 9), fmt.Sprintf(gap, 2, 3), `"seq":4,"batch":"b","count":1`}},
		{"b.9.ok.1.0,b.9.ok.3.1,b.9.ok.4.3", []string{fmt.Sprintf(ack, 0, 9), fmt.Sprintf(gap, 2, 3), `"seq":6,"batch":"b","count":3`}},
		{"b.9.ok.1.0,b.9.ok.3.4,b.9.ok.4.2", []string{fmt.Sprintf(ack, 0, 9), fmt.Sprintf(gap, 2, 4), fmt.Sprintf(ack, 0, 9), `"seq":8,"batch":"b","count":4`}},
		{"b.9.fail.1.0" + wrong, []string{fmt.Sprintf(ack, 0, 9), `"err_code":10071`}},
		{"b.9.fail.1.0,b.9.fail.2.1" + wrong, []string{fmt.Sprintf(ack, 0, 9), fmt.Sprintf(refused, 2), `"seq":9,"batch":"b","count":1`}},
		{"b.9.ok.1.0,b.9.ok.2.1" + wrong + ",b.9.ok.3.2", []string{fmt.Sprintf(ack, 0, 9), fmt.Sprintf(refused, 2), `"seq":11,"batch":"b","count":3`}},
		{"b.9.fail.2.1", []string{`10208`}},
		{"b.9.fail.1.4", []string{`10208`}},
		{"b.9.fail.1.1", []string{`10206`}},
		{"b.9.fail.1.0 Nats-Required-Api-Level: 99", []string{`10185`}},
		{strings.Repeat("b", 65) + ".9.fail.1.0", []string{`10207`}},
	} {
		for what := range strings.SplitSeq(c.all, ",") {
			s.fast(what)
		}
		for i, got := range s.told(len(c.want)) {
			if !strings.Contains(got, c.want[i]) {
				t.Errorf("%s: answer %d is %s, want %s", c.all, i, got, c.want[i])
			}
		}
	}
	own := s.service.tenants.Get("$G")
	if n := own.FastBatches.Held(); n != 0 {
		t.Errorf("%d batches are still open", n)
	}
	if n := own.BatchBytes.Held(); n != 0 {
		t.Errorf("%d bytes of batches are still held", n)
	}
	own.BatchBytes.Add(tenant.BatchBytesMax)
	s.fast("full.9.fail.1.2")
	if got := s.told(1)[0]; !strings.Contains(got, "429") {
		t.Errorf("a message for which there is no room: %s", got)
	}
	own.BatchBytes.Add(-tenant.BatchBytesMax)
	if n := s.info("S").State.Msgs; n != 11 {
		t.Errorf("%d messages are stored, want 11", n)
	}
}

// A publisher at the maximum rate loses nothing, and is acknowledged at growing intervals.
func TestFastBatchFlow(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"S","subjects":["s.>"],"allow_batched":true}`)
	s.fast("other.1.ok.1.0") // With another batch open, the next one starts slowly.
	s.told(2)
	const last = 5000
	const fastStart, fastAppend, fastCommit = 0, 1, 2
	for i := 1; i <= last; i++ {
		op := fastAppend
		switch i {
		case 1:
			op = fastStart
		case last:
			op = fastCommit
		}
		s.fast(fmt.Sprintf("b.100.fail.%d.%d", i, op))
	}
	var seq, every, before uint64
	for n := 0; ; n++ {
		got := s.told(1)[0]
		if !strings.Contains(got, `"type":"ack"`) {
			if want := fmt.Sprintf(`"batch":"b","count":%d`, last); !strings.Contains(got, want) {
				t.Errorf("the end is %s, want %s", got, want)
			}
			if n > last/10 {
				t.Errorf("%d answers for %d messages", n, last)
			}
			break
		}
		if _, err := fmt.Sscanf(got, `{"type":"ack","seq":%d,"msgs":%d}`, &seq, &every); err != nil || seq < before || every > 100 {
			t.Fatalf("%s after %d: %v", got, before, err)
		}
		before = seq
	}
	if n := s.info("S").State.Msgs; n != last+1 {
		t.Errorf("%d messages are stored", n)
	}
	s.ok("$JS.API.STREAM.UPDATE.S", `{"name":"S","subjects":["s.>"]}`)
	s.fast("other.1.ok.2.1")
	if got := s.told(1)[0]; !strings.Contains(got, "10205") {
		t.Errorf("without batches: %s", got)
	}
}
