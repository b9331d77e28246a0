package api

import (
	"math"
	"testing"
	"time"
)

// A time outside the representable range saturates instead of wrapping around. A request for messages after the year
// 9999 must return nothing, not everything.
func TestTimesThatDoNotFit(t *testing.T) {
	for text, want := range map[string]int64{
		"0001-01-01T00:00:00Z":           math.MinInt64,
		"1500-01-01T00:00:00Z":           math.MinInt64,
		"1970-01-01T00:00:01.000000002Z": 1_000_000_002,
		"2261-12-31T23:59:59Z":           9214646399_000_000_000,
		"2300-01-01T00:00:00Z":           math.MaxInt64,
		"9999-12-31T23:59:59Z":           math.MaxInt64,
	} {
		at, err := time.Parse(time.RFC3339, text)
		if err != nil {
			t.Fatal(err)
		}
		if got := Nanos(at); got != want {
			t.Errorf("%s is %d", text, got)
		}
	}
}
