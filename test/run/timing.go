package main

import (
	"cmp"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"
)

const (
	timedAfter   = time.Minute // a shorter run gets no account of its time
	slowestShown = 10
)

// timing accounts for the duration of a run.
type timing struct {
	began, last time.Time
	running     int           // packages
	compiling   time.Duration // the time without a running package
	tests       []event       // the finished top-level tests
}

func (t *timing) begin(now time.Time) { t.began, t.last = now, now }

func (t *timing) add(e event) {
	if e.Time.IsZero() || t.began.IsZero() { // Build events have no time.
		return
	}
	if e.Time.After(t.last) {
		if t.running == 0 {
			t.compiling += e.Time.Sub(t.last)
		}
		t.last = e.Time
	}
	ended := e.Action == "pass" || e.Action == "fail" || e.Action == "skip"
	switch {
	case e.Action == "start":
		t.running++
	case e.Test == "" && strings.Contains(e.Output, "\t(cached)"): // Its tests carry the times of an earlier run.
		t.tests = slices.DeleteFunc(t.tests, func(test event) bool { return test.Package == e.Package })
	case ended && e.Test == "":
		t.running--
	case ended && !strings.Contains(e.Test, "/"):
		t.tests = append(t.tests, e)
	}
}

func (t *timing) write(w io.Writer) {
	total := t.last.Sub(t.began)
	if total < timedAfter {
		return
	}
	fmt.Fprintf(w, "took %s, of which %s only compiled; the slowest tests:\n", total.Round(time.Second), t.compiling.Round(time.Second))
	slices.SortStableFunc(t.tests, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	for _, e := range t.tests[:min(len(t.tests), slowestShown)] {
		fmt.Fprintf(w, "%7.1fs %s %s\n", e.Elapsed, path.Base(e.Package), e.Test)
	}
}
