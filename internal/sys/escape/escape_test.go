package escape

import (
	"encoding/json"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestLine(t *testing.T) {
	for text, want := range map[string]string{
		"größer 键 \ufffd":    "größer 键 \ufffd",
		"a\n[1] [INF] b\tc":  `a\n[1] [INF] b\tc`,
		"\x1b[2J\r\x7f\xff":  `\x1b[2J\x0d\x7f\xff`,
		"\u009b\u202e\u2028": `\u009b\u202e\u2028`,
	} {
		if got := Line(text); got != want {
			t.Errorf("Line(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestRandomTextIsSafe(t *testing.T) {
	pieces := []string{"a", `\`, `"`, "é", "\n", "\r", "\x1b", "\x7f", "\xc2", "\x9b", "\u0085", "\u202e", "\u2029"}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		var s string
		for range rng.IntN(8) {
			s += pieces[rng.IntN(len(pieces))]
		}
		if line := Line(s); strings.ContainsFunc(line, active) || !utf8.ValidString(line) {
			t.Fatalf("Line(%q) = %q", s, line)
		}
		s = strings.ToValidUTF8(s, "")
		encoded, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}
		var decoded string
		safe := JSON(string(encoded))
		if err := json.Unmarshal([]byte(safe), &decoded); err != nil || decoded != s || strings.ContainsFunc(safe, active) {
			t.Fatalf("JSON(%q) = %q, %v", encoded, safe, err)
		}
	}
}
