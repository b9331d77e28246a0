package lockledger

import (
	"strings"
	"testing"
	"time"
)

func TestCheck(t *testing.T) {
	contenders := []Contender{{Form: Command, Key: "a"}, {Form: Elect, Key: "a"}, {Form: HTTP, Key: "b"}}
	pauses := []pause{{pid: 100, from: time.UnixMicro(50), to: time.UnixMicro(60)}}
	for name, c := range map[string]struct{ journal, want string }{
		"turns":                   {"2 working 5 0 100, 3 wrote 5 0 100, 4 started 7 1 101", ""},
		"another key":             {"2 started 7 2 102, 3 working 5 0 100", ""},
		"overlap":                 {"2 started 7 1 101, 3 working 5 0 100", "OVERLAP"},
		"falling token":           {"2 started 4 1 101", "OVERLAP"},
		"reused token":            {"2 started 5 1 101", "REUSED"},
		"paused":                  {"52 started 7 1 101, 59 working 5 0 100", ""},
		"overlap before a pause":  {"2 started 7 1 101, 3 working 5 0 100, 59 working 5 0 100", "OVERLAP"},
		"overlap after a pause":   {"52 started 7 1 101, 61 working 5 0 100", "OVERLAP"},
		"another process's pause": {"2 started 7 1 101, 52 started 9 0 100, 59 working 7 1 101", "OVERLAP"},
		"write of a paused one":   {"52 started 7 1 101, 59 wrote 5 0 100", "NOT FENCED"},
	} {
		events, err := parse("1 started 5 0 100\n" + strings.ReplaceAll(c.journal, ", ", "\n") + "\n")
		violations := strings.Join(check(contenders, events, pauses).Violations, "\n")
		if got, _, _ := strings.Cut(violations, ":"); err != nil || got != c.want {
			t.Errorf("%s: got %q and error %v, want %q", name, violations, err, c.want)
		}
	}
}
