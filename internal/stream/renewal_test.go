package stream

import (
	"testing"
)

func TestRenews(t *testing.T) {
	const expiring = `{"max_msgs_per_subject":5,"max_age":3600000000000}`
	for _, c := range []struct {
		config, subject string
		stored, size    int
		want            bool
	}{
		{`{"max_msgs_per_subject":1}`, "a.old", 5000, 5000, true},
		{`{"max_msgs_per_subject":1}`, "a.old", 9, 10, true},
		{`{"max_msgs_per_subject":1}`, "a.old", 9, 100, false},
		{`{"max_msgs_per_subject":1}`, "a.new", 9, 9, false},
		{`{"max_msgs_per_subject":5}`, "a.old", 9, 9, false},
		{`{"max_age":3600000000000}`, "a.old", 9, 9, false},
		{expiring, "a.old", 9, 9, true},
		{expiring, "a.old", 5000, 5000, false},
	} {
		w := newWorld(t)
		w.configure(c.config)
		w.apply(AppendPublish(nil, "a.old", nil, make([]byte, c.stored)))
		if got := w.s.Renews(Message{Subject: c.subject, Data: make([]byte, c.size)}); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
