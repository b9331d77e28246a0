package monitor

import (
	"strconv"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/escape"
)

func TestLabelsAreSafeAndDistinct(t *testing.T) {
	values := []string{"", "orders", "größe", "日本", `x"y`, `"quoted"`, `a\b`, "two\nlines", "=1+1"}
	for _, v := range values {
		if got := escapeLabels([]string{v, "\x1b"})[0]; got != v {
			t.Errorf("the ordinary value %q became %q", v, got)
		}
	}
	for _, v := range []string{"x\x1b[2J", "x\u009b", "x\x9b", "x\u202e", "x\r", "x\x7f"} {
		values = append(values, v, strconv.Quote(v), strconv.Quote(strconv.Quote(v)), escape.Text(v))
	}
	seen := make(map[string]string)
	for _, v := range values {
		label := escapeLabels([]string{v})[0]
		if escape.Text(label) != label {
			t.Errorf("the label of %q is %q", v, label)
		}
		if other, ok := seen[label]; ok {
			t.Errorf("%q and %q have the same label", v, other)
		}
		seen[label] = v
	}
}
