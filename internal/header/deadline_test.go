package header

import (
	"testing"
	"time"
)

func TestDeadlineRoundTrip(t *testing.T) {
	const stored, implied = 1000, 1000 + int64(3*time.Second)
	fraction := Add(nil, TTL, "3.5s")
	for _, block := range [][]byte{nil, fraction, Add(nil, TTL, "never"), Add(nil, "A", "b"), Add(nil, ExactDeadline, "7")} {
		for _, deadline := range []int64{-1, 0, 7, implied} {
			rest, got := CutDeadline(WithDeadline(block, stored, deadline), stored)
			if string(rest) != string(block) || got != deadline {
				t.Errorf("%q with %d became %q with %d", block, deadline, rest, got)
			}
		}
	}
	if sent := WithDeadline(fraction, stored, implied); len(sent) != len(fraction) {
		t.Errorf("a truthful header became %q", sent)
	}
}
