package main

import (
	"strings"
	"testing"
	"time"
)

func TestTiming(t *testing.T) {
	began := time.Unix(1000, 0)
	var times timing
	times.begin(began)
	for _, e := range []struct {
		second int
		event
	}{
		{30, event{Action: "start", Package: "x/p"}},
		{35, event{Action: "pass", Package: "x/p", Test: "TestQuick", Elapsed: 5}},
		{40, event{Action: "pass", Package: "x/p"}},
		{40, event{Action: "start", Package: "x/c"}},
		{40, event{Action: "pass", Package: "x/c", Test: "TestOfAnEarlierRun", Elapsed: 99}},
		{40, event{Action: "output", Package: "x/c", Output: "ok  \tx/c\t(cached)\n"}},
		{40, event{Action: "pass", Package: "x/c"}},
		{50, event{Action: "start", Package: "x/q"}},
		{69, event{Action: "pass", Package: "x/q", Test: "TestSlow/case", Elapsed: 19}},
		{70, event{Action: "fail", Package: "x/q", Test: "TestSlow", Elapsed: 20}},
		{70, event{Action: "fail", Package: "x/q"}},
	} {
		e.Time = began.Add(time.Duration(e.second) * time.Second)
		times.add(e.event)
	}
	var out strings.Builder
	times.write(&out)
	if want := "took 1m10s, of which 40s only compiled; the slowest tests:\n   20.0s q TestSlow\n    5.0s p TestQuick\n"; out.String() != want {
		t.Errorf("got:\n%swant:\n%s", &out, want)
	}
}
