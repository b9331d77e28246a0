package msgtrace

import (
	"fmt"
	"strings"
	"testing"
)

func block(lines ...string) []byte {
	return []byte("NATS/1.0\r\n" + strings.Join(append(lines, ""), "\r\n") + "\r\n")
}

func TestRead(t *testing.T) {
	for _, tc := range []struct{ header, want string }{
		{"", ""},
		{"A: b", ""},
		{"Nats-Trace-Only: true", ""}, // It names no destination.
		{"Nats-Trace-Dest:", ""},
		{"Nats-Trace-Dest: trace disabled", ""},
		{"nats-trace-dest: x", ""},
		{"Nats-Trace-Dest: x", `"x" only=false`},
		{"Nats-Trace-Dest:x |Nats-Trace-Only: ON", `"x" only=true`},
		{"Nats-Trace-Dest: x|Nats-Trace-Only: no", `"x" only=false`},
		{"TraceParent: 00-a-b-01", `"" only=false`},
		{"TraceParent: 00-a-b-01|Nats-Trace-Only: 1", `"" only=false`},
		{"traceparent: 00-a-b-02", ""},
		{"traceparent: 00-a-b-1", ""},
		{"traceparent: 00-a-b-zz", ""},
		{"Nats-Trace-Dest: x|Nats-Trace-Origin-Account: A", `"x" only=false void`},
	} {
		w, ok := Read(block(strings.Split(tc.header, "|")...))
		got := ""
		if ok {
			got = fmt.Sprintf("%q only=%v", w.Dest, w.Only)
		}
		if w.Void {
			got += " void"
		}
		if got != tc.want {
			t.Errorf("%s: %s, want %s", tc.header, got, tc.want)
		}
	}
	if _, ok := Read([]byte("NATS/1.0\r\nNats-Trace-Dest: x\r\nNats")); !ok {
		t.Error("a header that has come in part is read as far as it goes")
	}
}

// No recipient traces a message that Off has marked, and its other headers are preserved.
func TestOff(t *testing.T) {
	for _, tc := range []struct{ before, after []byte }{
		{block("Nats-Trace-Dest: x"), block("Nats-Trace-Dest: trace disabled")},
		{block("A: b", "Nats-Trace-Dest: x", "C: d", "A: e"), block("A: b", "C: d", "A: e", "Nats-Trace-Dest: trace disabled")},
		{block("traceparent: 00-a-b-01"), block("traceparent: 00-a-b-01", "Nats-Trace-Dest: trace disabled")},
	} {
		got := Off(tc.before)
		if string(got) != string(tc.after) {
			t.Errorf("%q: %q, want %q", tc.before, got, tc.after)
		}
		if _, ok := Read(got); ok {
			t.Errorf("%q is traced", got)
		}
	}
}

// An event is sent once, after routing has ended and all streams have reported.
func TestSentOnce(t *testing.T) {
	for _, last := range []string{"routing", "stream"} {
		sent := 0
		begin := func() *Trace {
			w, _ := Read(block("Nats-Trace-Dest: x"))
			return Begin(w, "x", Peer{}, "A", "s", 1, func(*Trace) { sent++ })
		}
		tr := begin()
		tr.Storing("S")
		tr.Storing("T")
		steps := []func(){tr.End, func() { tr.Stored("S", "s", false) }, func() { tr.NotStored("T", "full") }}
		if last == "routing" {
			steps[0], steps[2] = steps[2], steps[0]
		}
		for i, step := range steps {
			if sent != 0 {
				t.Errorf("%s last: sent after %d steps", last, i)
			}
			step()
		}
		tr.Stored("S", "again", false)
		if sent != 1 {
			t.Errorf("%s last: sent %d times", last, sent)
		}
	}
}
