package stream

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

func txnOf(checks, writes []member) []byte {
	return EncodeTxn([][]byte{batchOf(checks...)[1:]}, [][]byte{batchOf(writes...)[1:]})
}

// A transaction is stored exactly if all of its conditions hold in a model, and its checks store nothing.
func TestTxnConditionsMatchModel(t *testing.T) {
	type entry struct {
		revision uint64
		live     bool
	}
	w, random, model := newWorld(t), rand.New(rand.NewPCG(1, 2)), map[string]entry{}
	w.configure(`{"max_msgs_per_subject":2}`)
	var last uint64
	for round := range 300 {
		var checks, writes []member
		holds := true
		key := func(n int) string { return fmt.Sprint("a.", round/20+n) }
		condition := func(key string) string {
			if random.IntN(3) == 0 {
				holds = holds && !model[key].live
				return api.Absent
			}
			off := random.Uint64N(10) / 9
			holds = holds && off == 0
			return strconv.FormatUint(model[key].revision+off, 10)
		}
		for _, n := range random.Perm(4)[:random.IntN(3)] {
			checks = append(checks, member{key(n), "", condition(key(n))})
		}
		for _, n := range random.Perm(4)[:random.IntN(3)] {
			operation := []string{"", ";KV-Operation: DEL"}[random.IntN(2)]
			writes = append(writes, member{key(n), header.ExpectedSubjectSeq + ": " + condition(key(n)) + operation, ""})
		}
		r := w.apply(txnOf(checks, writes))[0]
		for i := 0; holds && i < len(writes); i++ {
			last++
			model[writes[i].subject] = entry{last, !strings.HasSuffix(writes[i].header, "DEL")}
		}
		if holds && (r.Err != nil || r.Seq != last) || !holds && !errors.Is(r.Err, api.ErrWrongLastSequence) || w.s.engine.State().LastSeq != last {
			t.Fatalf("round %d: checks %v and writes %v in %v: %v", round, checks, writes, model, r)
		}
	}
	w.restart()
}

func TestTxnStoresAContiguousBatch(t *testing.T) {
	w := newWorld(t)
	w.configure(`{}`)
	const numbered = "Nats-Batch-Id: x;Nats-Batch-Sequence: "
	w.apply(txnOf(nil, []member{{"a.x", numbered + "2", ""}, {"a.y", numbered + "14", ""}}))
	for i, want := range []string{"1 ", "2 1"} {
		m, err := w.s.engine.Load(uint64(i + 1))
		if got := fmt.Sprintf("%s %s", header.Get(m.Header, header.BatchSequence), header.Get(m.Header, header.BatchCommit)); got != want {
			t.Errorf("message %d has the header %q (%v)", i+1, m.Header, err)
		}
	}
}

// Log entries of earlier releases keep their verdicts.
func TestOlderBatchesRefuseConditions(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"allow_atomic":true}`)
	for _, h := range []string{header.ExpectedSubjectSeq + ": " + api.Absent, header.ExpectedStream + ": " + api.CheckOnly} {
		if r := w.apply(batchOf(member{"a.x", h, ""}))[0]; r.Err == nil {
			t.Errorf("%s was accepted", h)
		}
	}
}

func TestTxnCheckOfAFilter(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"max_msgs_per_subject":2}`)
	const deleted = "KV-Operation: DEL"
	markers := make([]member, filterCheckMax+1)
	for i := range markers {
		markers[i] = member{fmt.Sprint("a.in.", i), deleted, ""}
	}
	for i, c := range []struct {
		writes []member
		holds  bool
	}{
		{[]member{{"a.in.new", "", "v"}}, false},
		{[]member{{"a.out", "", "v"}}, true},
		{[]member{{"a.in.brief", "", "v"}, {"a.in.brief", deleted, ""}}, true},
		{[]member{{"a.in.lock", "Cleat-Lock: x", "v"}, {"a.in.lock._cleat.queue", "", "v"}}, true},
		{[]member{{"a.in.lock", deleted, ""}, {"a.in.new", "", "w"}}, false},
		{markers[1:], true},
		{markers, false},
	} {
		check := member{"a.in.>", "", fmt.Sprint(api.NoPutsAfter, w.s.engine.State().LastSeq)}
		results := w.apply(txnOf(nil, c.writes), txnOf([]member{check}, nil))
		if results[0].Err != nil || (results[1].Err == nil) != c.holds {
			t.Errorf("case %d: %v", i, results)
		}
	}
}
