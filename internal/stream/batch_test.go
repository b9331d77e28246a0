package stream

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// member is one message of a batch; its header lines are separated by blanks.
type member struct{ subject, header, data string }

func batchOf(all ...member) []byte {
	var body []byte
	for _, m := range all {
		var h []byte
		if m.header != "" {
			h = []byte(header.Line + strings.ReplaceAll(m.header, ";", "\r\n") + "\r\n\r\n")
		}
		body = AppendMember(body, m.subject, h, []byte(m.data))
	}
	return EncodeBatch(body)
}

// A batch is stored completely or not at all, whichever of its messages is rejected and for whatever reason.
func TestBatchIsAllOrNothing(t *testing.T) {
	good := member{"a.good", "", "x"}
	for _, c := range []struct {
		config string
		bad    []member
		why    *api.Error
	}{
		{"", []member{{"a.old", header.ExpectedSubjectSeq + ":2", ""}}, api.ErrWrongLastSequence},
		{"", []member{{"a.new", header.ExpectedSubjectSeq + ":0", ""}, {"a.new", header.ExpectedSubjectSeq + ":0", ""}}, api.ErrWrongLastSequenceConstant},
		{"", []member{{"a.x", header.ExpectedSubjectSeq + ":0;" + header.ExpectedSubject + ":a.g*", ""}, {"a.x", header.ExpectedSubjectSeq + ":0;" + header.ExpectedSubject + ":a.*", ""}}, api.ErrWrongLastSequenceConstant},
		{"", []member{{"a.x", header.ExpectedSeq + ":1", ""}}, api.ErrWrongLastSequence},
		{"", []member{{"a.x", header.MsgID + ":1", ""}, {"a.y", header.MsgID + ":1", ""}}, api.ErrAtomicDuplicateID},
		{"", []member{{"a.x", header.MsgID + ":old", ""}}, api.ErrAtomicDuplicateID},
		{"", []member{{"a.x", header.ExpectedMsgID + ":old", ""}}, api.ErrAtomicUnsupportedHeader},
		{"", []member{{"a.x", header.TTL + ":1s", ""}}, api.ErrTTLDisabled},
		{`"max_msg_size":80,`, []member{{"a.x", "", strings.Repeat("x", 81)}}, api.ErrMessageExceedsMaximum},
		{`"discard":"new","max_msgs":3,`, []member{{"a.x", "", ""}, {"a.y", "", ""}}, api.ErrStoreFailed},
		{`"discard":"new","max_bytes":400,`, []member{{"a.x", "", strings.Repeat("x", 150)}, {"a.y", "", strings.Repeat("x", 150)}}, api.ErrStoreFailed},
		{`"discard":"new","max_msgs_per_subject":1,"discard_new_per_subject":true,`, []member{{"a.old", "", ""}}, api.ErrStoreFailed},
		{`"discard":"new","max_msgs_per_subject":1,"discard_new_per_subject":true,`, []member{{"a.x", "", "first"}, {"a.x", "", "second"}}, api.ErrStoreFailed},
	} {
		w := newWorld(t)
		if r := w.configure("{" + c.config + `"allow_atomic":true}`); r.Err != nil {
			t.Fatal(c.config, r.Err)
		}
		w.apply(AppendPublish(nil, "a.old", []byte(header.Line+header.MsgID+": old\r\n\r\n"), nil))
		before := w.dump()
		all := append([]member{good}, c.bad...)
		if r := w.apply(batchOf(all...))[0]; !errors.Is(r.Err, c.why) || r.Seq != 0 {
			t.Errorf("%s %v: %v, want %v", c.config, c.bad, r, c.why)
		}
		if after := w.dump(); after != before {
			t.Errorf("%s %v was refused, and has changed\n%s\nto\n%s", c.config, c.bad, before, after)
		}
		if r := w.apply(batchOf(good, member{"a.other", header.ExpectedSeq + ":2", ""}))[0]; r.Err != nil || r.Seq != 3 {
			t.Errorf("%s: a good one after it: %v", c.config, r)
		}
		w.restart()
	}
}

// A batch produces the same state as its messages would individually.
func TestBatchAsSingles(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		config := []string{`{"allow_atomic":true,"max_msgs_per_subject":2}`, `{"allow_atomic":true,"max_msgs":5,"allow_rollup_hdrs":true}`, `{"allow_atomic":true,"allow_msg_counter":true}`}[random.IntN(3)]
		whole, singles := newWorld(t), newWorld(t)
		whole.configure(config)
		singles.configure(config)
		for range 5 {
			var all []member
			for range 1 + random.IntN(6) {
				m := member{subject: fmt.Sprintf("a.%d", random.IntN(4)), data: fmt.Sprint(random.IntN(100))}
				switch {
				case strings.Contains(config, "counter"):
					m.header, m.data = fmt.Sprintf("%s:%+d", header.Incr, random.IntN(20)-10), ""
				case strings.Contains(config, "rollup") && random.IntN(5) == 0:
					m.header = header.Rollup + ":sub"
				}
				all = append(all, m)
			}
			got := whole.apply(batchOf(all...))[0]
			var commands [][]byte
			for _, m := range all {
				body := batchOf(m)[1:]
				_, rest, _ := takeUvarint(body)
				commands = append(commands, append([]byte{byte(KindPublish)}, rest...))
			}
			each := singles.apply(commands...)
			want := each[len(each)-1]
			if got.Err != nil || got.Seq != want.Seq || got.Value != want.Value {
				t.Fatalf("seed %d: the batch gives %v %s, its messages %v %s", seed, got, got.Value, want, want.Value)
			}
		}
		if a, b := whole.dump(), singles.dump(); a != b {
			t.Fatalf("seed %d: batches leave\n%s\nand single messages\n%s", seed, a, b)
		}
		whole.restart()
	}
}

// Counters work beyond 64 bits, and reject messages that are not increments.
func TestCounter(t *testing.T) {
	w := newWorld(t)
	if r := w.configure(`{"allow_msg_counter":true}`); r.Err != nil {
		t.Fatal(r.Err)
	}
	publish := func(block, data string) *Result {
		return w.apply(AppendPublish(nil, "a.n", []byte(header.Line+block+"\r\n\r\n"), []byte(data)))[0]
	}
	for _, c := range []struct {
		block, data, value string
		err                *api.Error
	}{
		{header.Incr + ": 1", "", "1", nil},
		{header.Incr + ": +18446744073709551616", "", "18446744073709551617", nil},
		{header.Incr + ": -18446744073709551620", "", "-3", nil},
		{header.Incr + ": 0", "", "-3", nil},
		{header.Incr + ": 1.5", "", "", api.ErrCounterIncrementInvalid},
		{header.Incr + ": 1", "x", "", api.ErrCounterPayload},
		{"X: 1", "", "", api.ErrCounterIncrementMissing},
		{header.Incr + ": 1\r\n" + header.ExpectedSeq + ": 4", "", "", api.ErrCounterIncrementInvalid},
	} {
		if r := publish(c.block, c.data); r.Value != c.value || (c.err == nil) != (r.Err == nil) || c.err != nil && !errors.Is(r.Err, c.err) {
			t.Errorf("%s: %v, value %q; want %q, %v", c.block, r, r.Value, c.value, c.err)
		}
	}
	if m, ok, err := w.s.Last("a.n"); !ok || err != nil || string(m.Data) != `{"val":"-3"}` {
		t.Errorf("%s, %v", m.Data, err)
	}
	w.configure(`{}`)
	if r := publish(header.Incr+": 1", ""); !errors.Is(r.Err, api.ErrCounterDisabled) {
		t.Errorf("without counters: %v", r)
	}
}

// A stream sums its sources' counters and its own increments, even if it misses some of the sources' messages.
// The expected bytes are those of json.Marshal in Go 1.26.
func TestCounterSourcesEncodeAlikeInEveryBuild(t *testing.T) {
	c := tally{seen: map[string]map[string]string{"O": {"z\xff\xc3.\ufffd": "-1", `a"<é`: "2"}, "A": {}, "N": nil}}
	want := `{"A":{},"N":null,"O":{"a\"\u003cé":"2","z\ufffd\ufffd.` + "\ufffd" + `":"-1"}}`
	if got := string(c.encodeSeen()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCounterOfSources(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"allow_msg_counter":true,"sources":[{"name":"O"},{"name":"P"}]}`)
	last := map[string]uint64{}
	copied := func(name, subj, incr, val string) *Result {
		key := name + " > >"
		seq := last[name] + 3
		m := storage.Message{Seq: seq, Subject: subj, Header: []byte(header.Line + header.Incr + ": " + incr + "\r\n\r\n")}
		if incr == "" {
			m.Header = nil
		}
		r := w.apply(AppendCopied(nil, &Copied{Source: key, Origin: 7, Prev: last[name], Seq: seq, Subject: "a.n", Header: HeaderOfCopy(&m, key), Data: []byte(val)}))[0]
		if r.Err == nil {
			last[name] = seq
		}
		return r
	}
	for _, c := range []struct{ name, subj, incr, val, value string }{
		{"O", "o.n", "5", `{"val":"15"}`, "15"}, // The source had counted 10 before its first copied message.
		{"P", "p.n", "1", `{"val":"1"}`, "16"},
		{"", "", "+4", "", "20"},
		{"O", "o.n", "1", `{"val":"20"}`, "25"}, // 4 were missed.
		{"O", "o.m", "-3", `{"val":"-3"}`, "22"},
	} {
		var r *Result
		if c.name == "" {
			r = w.apply(AppendPublish(nil, "a.n", []byte(header.Line+header.Incr+": "+c.incr+"\r\n"+hdrCounterSources+": {}\r\n"+hdrCounterSources+": x\r\n\r\n"), nil))[0]
		} else {
			r = copied(c.name, c.subj, c.incr, c.val)
		}
		if r.Err != nil || r.Value != c.value {
			t.Fatalf("%v: %+v", c, r)
		}
	}
	m, _, err := w.s.Last("a.n")
	want := header.Line + header.Incr + ": -3\r\nNats-Stream-Source: O 9 > > o.m\r\n" +
		hdrCounterSources + `: {"O":{"o.m":"-3","o.n":"20"},"P":{"p.n":"1"}}` + "\r\n\r\n"
	if err != nil || string(m.Header) != want || string(m.Data) != `{"val":"22"}` {
		t.Errorf("%q %s, %v; want %q", m.Header, m.Data, err, want)
	}
	if r := copied("P", "p.n", "", "text"); !errors.Is(r.Err, api.ErrCounterIncrementMissing) {
		t.Errorf("what is no counter: %+v", r)
	}
}
