package stream

import (
	"bytes"
	"testing"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// The change log refers to large values in their log entries, copies small ones, and charges the budget for both.
func TestChangeLogSharesLargeValues(t *testing.T) {
	w, budget := newWorld(t), changelog.NewBudget(1<<20)
	w.configure(`{"max_msgs_per_subject": 1}`)
	log := w.s.OpenChangeLog(budget)
	block := []byte(header.Line + "A: b\r\n\r\n")
	for i := range 60 {
		value := bytes.Repeat([]byte{byte(i)}, []int{sharedValueBytes, 100, sharedValueBytes - 1}[i%3])
		command := AppendPublish(nil, "a.k", block, value)
		seq := w.apply(command)[0].Seq
		m, _ := log.Next(&changelog.Selector{}, seq)
		if m.Subject != "a.k" || !bytes.Equal(m.Header, block) || !bytes.Equal(m.Data, value) {
			t.Fatalf("revision %d reads as %s %q with %d bytes", seq, m.Subject, m.Header, len(m.Data))
		}
		if shared := &m.Data[len(value)-1] == &command[len(command)-1]; shared != (i%3 == 0) {
			t.Errorf("a value of %d bytes: shared is %t", len(value), shared)
		}
	}
	if kept := 61 - log.Floor(); kept > 36 {
		t.Errorf("%d revisions fit in 1 MiB", kept)
	}
}
