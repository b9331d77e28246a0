package main

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
)

func TestReport(t *testing.T) {
	for name, c := range map[string]struct {
		events string
		want   string // the last lines
		shows  string // somewhere before
	}{
		"pass": {
			`{"Action":"output","Package":"p","Test":"A","Output":"quiet\n"}
			{"Action":"pass","Package":"p","Test":"A"}
			{"Action":"pass","Package":"p","Elapsed":1}`,
			"1 passed, 0 failed, 0 skipped", "pass p 1.0s",
		},
		"fail": {
			`{"Action":"output","Package":"p","Test":"A","Output":"broken\n"}
			{"Action":"fail","Package":"p","Test":"A"}
			{"Action":"pass","Package":"p","Test":"B"}
			{"Action":"fail","Package":"p"}`,
			"1 passed, 1 failed, 0 skipped", "broken",
		},
		"summary": {
			`{"Action":"output","Package":"p","Test":"A","Output":"        --- FAIL: Inner\n"}
			{"Action":"output","Package":"p","Test":"A","Output":"            a_test.go:7: why\n"}
			{"Action":"output","Package":"p","Test":"A","Output":"        a line of a log\n"}
			{"Action":"fail","Package":"p","Test":"A"}
			{"Action":"fail","Package":"p"}`,
			"failed: p A\n    --- FAIL: Inner\n    a_test.go:7: why\n0 passed, 1 failed, 0 skipped", "a line of a log",
		},
		"server's stack": {
			`{"Action":"output","Package":"p","Test":"A","Output":"    \tsync/waitgroup.go:251 +0x45\n"}
			{"Action":"output","Package":"p","Test":"A","Output":"    \tcleat/internal/cluster/frames.go:26 +0x45\n"}
			{"Action":"fail","Package":"p","Test":"A"}`,
			"failed: p A\n    cleat/internal/cluster/frames.go:26 +0x45\n0 passed, 1 failed, 0 skipped", "waitgroup",
		},
		"long summary": {
			strings.Repeat(`{"Action":"output","Package":"p","Test":"A","Output":"a_test.go:1: step\n"}`+"\n", 2*verdictsMax) +
				`{"Action":"output","Package":"p","Test":"A","Output":"a_test.go:7: why\n"}
				{"Action":"fail","Package":"p","Test":"A"}`,
			"    a_test.go:7: why\n0 passed, 1 failed, 0 skipped", "step\n    ...\n",
		},
		"skip": {
			`{"Action":"output","Package":"p","Test":"A","Output":"no compiler\n"}
			{"Action":"skip","Package":"p","Test":"A"}
			{"Action":"pass","Package":"p"}`,
			"0 passed, 0 failed, 1 skipped", "no compiler",
		},
		"panic": {
			`{"Action":"output","Package":"p","Test":"A","Output":"goroutine 1\n"}
			{"Action":"fail","Package":"p"}`,
			"0 passed, 1 failed, 0 skipped", "goroutine 1",
		},
		"crash": {
			`{"Action":"output","Package":"p","Test":"A","Output":"SIGSEGV: segmentation violation\n"}
			{"Action":"output","Package":"p","Test":"A","Output":"goroutine 1\n"}
			{"Action":"fail","Package":"p"}`,
			"failed: p A\n    SIGSEGV: segmentation violation\n0 passed, 1 failed, 0 skipped", "goroutine 1",
		},
		"build": {
			`{"Action":"build-output","ImportPath":"p [p.test]","Output":"undefined: x\n"}
			{"Action":"build-fail","ImportPath":"p [p.test]"}
			{"Action":"fail","Package":"p","FailedBuild":"p [p.test]"}`,
			"0 passed, 1 failed, 0 skipped", "undefined: x",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			r := newReport(&out)
			if err := r.read(strings.NewReader(c.events)); err != nil {
				t.Fatal(err)
			}
			r.close()
			if lines := strings.TrimSpace(out.String()); !strings.HasSuffix(lines, c.want) || !strings.Contains(lines, c.shows) {
				t.Errorf("printed:\n%s\nwant %q shown, and at the end %q", lines, c.shows, c.want)
			}
			if strings.Contains(out.String(), "quiet") {
				t.Error("the output of a test that passed is shown")
			}
		})
	}
}

func TestProgress(t *testing.T) {
	var out strings.Builder
	r := newReport(&out)
	r.progress(31 * time.Second)
	events := `{"Action":"start","Package":"x/b"}
		{"Action":"start","Package":"x/a"}
		{"Action":"run","Package":"x/a","Test":"A"}
		{"Action":"start","Package":"x/c"}
		{"Action":"pass","Package":"x/c"}`
	if err := r.read(strings.NewReader(events)); err != nil {
		t.Fatal(err)
	}
	r.progress(time.Minute)
	if want := "...  31s: compiling\npass x/c 0.0s\n...  1m0s: 0 passed; now a A, b\n"; out.String() != want {
		t.Errorf("printed:\n%s\nwant:\n%s", &out, want)
	}
}

func TestSkipFailsInCI(t *testing.T) {
	for reason, failed := range map[string]int{"a tool is missing": 1, effort.Deferred: 0} {
		r := newReport(io.Discard)
		r.strict = true
		r.add(event{Action: "output", Package: "p", Test: "TestA", Output: "a_test.go:1: " + reason + "\n"})
		r.add(event{Action: "skip", Package: "p", Test: "TestA"})
		if r.failed != failed {
			t.Errorf("%s: %d failed, want %d", reason, r.failed, failed)
		}
	}
}
