package header

import (
	"bytes"
	"strings"
	"testing"
)

// block builds a header block from lines that are separated by "|".
func block(lines string) []byte {
	if lines == "" {
		return []byte(Empty)
	}
	return []byte(Line + strings.ReplaceAll(lines, "|", End) + End + End)
}

// The state machine stores these results, so they are part of the cluster format.
func TestEdits(t *testing.T) {
	in := block("A:1|B:  2|a : 3|A: 4")
	for name, c := range map[string]struct{ got, want []byte }{
		"Add":            {Add(in, "C", "5"), block("A:1|B:  2|a : 3|A: 4|C: 5")},
		"Add to nil":     {Add(nil, "C", "5"), block("C: 5")},
		"Prepend":        {Prepend(Status("503"), "C", "5"), []byte("NATS/1.0 503\r\nC: 5\r\n\r\n")},
		"Set":            {Set(in, "A", "5"), block("B: 2|a : 3|A: 5")},
		"Replace":        {Replace(in, "B", "5"), block("A:1|B:  5|a : 3|A: 4")},
		"Replace none":   {Replace(in, "C", "5"), in},
		"Remove":         {Remove(in, "A"), block("B: 2|a : 3")},
		"Remove none":    {Remove(in, "C"), in},
		"RemoveFirst":    {RemoveFirst(in, "A"), block("B:  2|a : 3|A: 4")},
		"RemoveLenient":  {RemoveLenient(block("A:1| more|B:  2|C: x\ra: 3"), "A"), block("B:  2")},
		"AppendOmitting": {AppendOmitting(nil, in, "A"), block("B:  2")},
		"WithoutStatus":  {WithoutStatus(Status("404 Not Found")), block("")},
		"Canonical":      {Canonical([]byte("A: 1\nB: 2\n")), block("B: 2")},
	} {
		if !bytes.Equal(c.got, c.want) {
			t.Errorf("%s: %q, want %q", name, c.got, c.want)
		}
	}
}

func TestMarkerOf(t *testing.T) {
	for lines, want := range map[string]Marker{
		"":                                    Value,
		"kv-operation: DEL":                   Value,
		"KV-Operation: OTHER":                 Value,
		"KV-Operation: PUT|KV-Operation: DEL": Value,
		"Nats-Marker-Reason:":                 Value,
		"KV-Operation: DEL":                   Delete,
		"Nats-Marker-Reason: Remove":          Delete,
		"Nats-Marker-Reason: Other|KV-Operation: DEL":    Delete,
		"KV-Operation: PURGE":                            Purge,
		"Nats-Marker-Reason: MaxAge":                     Purge,
		"Nats-Marker-Reason: Other":                      Unknown,
		"KV-Operation: OTHER|Nats-Marker-Reason: MaxAge": Unknown,
	} {
		if got := MarkerOf(block(lines)); got != want {
			t.Errorf("%q is %d, want %d", lines, got, want)
		}
	}
}

func FuzzBlocks(f *testing.F) {
	const name = "Cleat-Writer"
	for _, lines := range []string{"", name + ": x", "A: b\r cleat-writer\t: x", ":\r" + name + ":", "KV-Operation: DEL|Nats-TTL: 1s"} {
		f.Add(block(lines))
		f.Add([]byte(lines))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		was, b := bytes.Clone(raw), Canonical(raw)
		if !bytes.Equal(Canonical(b), b) {
			t.Errorf("%q is not canonical", b)
		}
		if Get(b, name) != nil && !Has(b, name) || Has(b, name) && !HasLenient(b, name) || HasLenient(raw, name) && !HasExtension(raw) {
			t.Error("a stricter rule finds a header that a more lenient one misses")
		}
		if out := RemoveLenient(raw, name); HasLenient(out, name) {
			t.Errorf("RemoveLenient leaves %q", out)
		}
		if out := Set(b, name, "v"); string(Get(out, name)) != "v" || Has(RemoveFirst(out, name), name) {
			t.Errorf("Set returns %q", out)
		}
		var p Parsed
		p.Parse(b)
		if p.Marker != MarkerOf(b) || Get(b, TTL) != nil && !bytes.Equal(p.TTL, Get(b, TTL)) {
			t.Errorf("Parse disagrees with Get: %+v", p)
		}
		if !bytes.Equal(raw, was) {
			t.Error("the argument was modified")
		}
	})
}
