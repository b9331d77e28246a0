package ledger

import (
	"strings"
	"testing"
	"time"
)

func TestCheckFindsEachFault(t *testing.T) {
	ack := func(key string, revision uint64) Write {
		return Write{Key: key, Outcome: Acknowledged, Revision: revision, began: time.Unix(1, 0), ended: time.Unix(10, 0)}
	}
	cas := func(revision, expected uint64) Write {
		return Write{Key: "k", Outcome: Acknowledged, Revision: revision, CAS: true, Expected: expected, began: time.Unix(1, 0), ended: time.Unix(10, 0)}
	}
	for name, c := range map[string]struct {
		writes map[string]Write
		stored []Record
		want   string
	}{
		"good": {
			map[string]Write{"a": ack("k", 1), "b": cas(3, 1), "c": {Key: "x", Outcome: Unknown}, "d": {Key: "x", Outcome: Unknown}},
			[]Record{{1, "k", "a"}, {2, "x", "c"}, {3, "k", "b"}}, "",
		},
		"lost":        {map[string]Write{"a": ack("k", 1)}, nil, "LOST"},
		"moved":       {map[string]Write{"a": ack("k", 1)}, []Record{{2, "k", "a"}}, "LOST"},
		"invented":    {nil, []Record{{1, "k", "a"}}, "INVENTED"},
		"another key": {map[string]Write{"a": {Key: "k", Outcome: Unknown}}, []Record{{1, "x", "a"}}, "INVENTED"},
		"twice":       {map[string]Write{"a": ack("k", 2)}, []Record{{1, "k", "a"}, {2, "k", "a"}}, "TWICE"},
		"refused":     {map[string]Write{"a": {Key: "k", Outcome: Refused}}, []Record{{1, "k", "a"}}, "REFUSED"},
		"back in time": {
			map[string]Write{
				"a": {Key: "k", Outcome: Acknowledged, Revision: 2, began: time.Unix(1, 0), ended: time.Unix(2, 0)},
				"b": {Key: "k", Outcome: Acknowledged, Revision: 1, began: time.Unix(3, 0), ended: time.Unix(4, 0)},
			},
			[]Record{{1, "k", "b"}, {2, "k", "a"}}, "BACK",
		},
		"not increasing":  {map[string]Write{"a": ack("k", 2), "b": ack("k", 1)}, []Record{{2, "k", "a"}, {1, "k", "b"}}, "comes after"},
		"compare and set": {map[string]Write{"a": ack("k", 1), "b": ack("k", 2), "c": cas(3, 1)}, []Record{{1, "k", "a"}, {2, "k", "b"}, {3, "k", "c"}}, "CAS"},
	} {
		t.Run(name, func(t *testing.T) {
			problems := check(c.writes, c.stored, time.Now())
			if c.want == "" && len(problems) > 0 {
				t.Errorf("found %q in what is right", problems)
			}
			if c.want != "" && (len(problems) == 0 || !strings.Contains(problems[0], c.want)) {
				t.Errorf("found %q, want %q", problems, c.want)
			}
		})
	}
}

func TestRestoreMayLoseWritesButNotReuseRevisions(t *testing.T) {
	l, before := New("b"), time.Now().Add(-time.Second)
	_, value := l.Next("a")
	l.End(value, Acknowledged, 1)
	if err := l.Check(nil, before); err != nil {
		t.Errorf("a write after the read: %v", err)
	}
	if l.Check(nil, time.Now()) == nil {
		t.Error("a lost write was not found")
	}
	l.ForgetAfter(before)
	if err := l.Check(nil, time.Now()); err != nil {
		t.Errorf("an excused write: %v", err)
	}
	key, value := l.Next("a")
	l.End(value, Acknowledged, 1)
	if l.Check([]Record{{1, key, value}}, time.Now()) == nil {
		t.Error("a reused revision was not found")
	}
}
