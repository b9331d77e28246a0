package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestOnlyListedSkipsPass(t *testing.T) {
	listed := acceptedSkips
	t.Cleanup(func() { acceptedSkips = listed })
	acceptedSkips = "test/guide/.*/example | a tool is missing | the reason\n"
	for _, c := range []struct {
		test, reason string
		failed       int
	}{
		{"TestGuide/tutorial/example", "a tool is missing", 0},
		{"TestGuide/tutorial/example", "another reason", 1},
		{"TestGuide/tutorial", "a tool is missing", 1},
	} {
		r := newReport(io.Discard)
		r.strict = true
		r.read(strings.NewReader(fmt.Sprintf(`{"Action":"output","Package":"m/test/guide","Test":%q,"Output":%q}
			{"Action":"skip","Package":"m/test/guide","Test":%[1]q}`, c.test, c.reason)))
		if r.failed != c.failed || r.skipped != 1-c.failed {
			t.Errorf("%+v: %d failed, %d skipped", c, r.failed, r.skipped)
		}
	}
}
