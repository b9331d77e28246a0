//go:build linux

package main

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestHistogram(t *testing.T) {
	var h histogram
	for i := int64(1); i <= 100_000; i++ {
		h.add(i * 10_000)
	}
	for _, q := range []float64{0.5, 0.99} {
		if got, want := float64(h.quantile(q)), q*1e9; math.Abs(got-want)/want > 0.02 {
			t.Errorf("quantile %g is %g, want %g", q, got, want)
		}
	}
}

func TestParseAcceptsAnySplit(t *testing.T) {
	const input = "INFO {}\r\nPING\r\nMSG _INBOX.a.1.12 1 7\r\nhel\r\nlo\r\nHMSG _INBOX.a.1.3 1 12 14\r\nNATS/1.0\r\n\r\nok\r\nPONG\r\n"
	for cut := range len(input) {
		c, got := &wireConn{}, ""
		for _, part := range []string{input[:cut], input[cut:]} {
			c.in = append(c.in, part...)
			if err := c.parse(func(i int, header, body []byte) { got += fmt.Sprintf("%d|%s|%s;", i, header, body) }); err != nil {
				t.Fatal(err)
			}
		}
		if got != "12||hel\r\nlo;3|NATS/1.0\r\n\r\n|ok;" || string(c.out) != "PONG\r\n" || len(c.in) != 0 {
			t.Fatalf("cut at %d: received %q, sent %q", cut, got, c.out)
		}
	}
}

func TestTableShowsLossesSpreadAndFailures(t *testing.T) {
	systems := []*system{{name: "cleat", kind: cleat}, {name: "etcd", kind: etcd}, {name: "old", kind: baseline}}
	r := newResults(options{rounds: 3}, systems)
	for _, v := range []float64{30_049, 10_000, 20_000} {
		r.add("a/b", systems[0], metrics{rate: v, cpu: v / 1e4, p99: 1})
		r.add("a/b", systems[1], metrics{rate: 2 * v, cpu: v / 1e3})
		r.add("a/b", systems[2], metrics{rate: 9 * v})
	}
	r.add("a/b", systems[1], metrics{memory: 5})
	got := r.markdown(table{rows: []row{{"rate", "a/b", rate, ""}, {"cpu", "a/b", cpu, ""}, {"memory", "a/b", memory, ""}}}, r.published(), true)
	const want = `| | cleat | etcd |
|---|--:|--:|
| rate | 20,000 (10,000–30,000) | **40,000** (20,000–60,100) |
| cpu | **2** (1–3) | 20 (10–30) |
| memory | failed | 5 (5–5), 1 of 3 rounds |
`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// A mistake here would otherwise appear only at the end of a 20-minute run.
func TestEveryRowIsMeasuredAndHasAPlace(t *testing.T) {
	published := map[string]bool{}
	for _, w := range suite {
		for _, s := range w.steps {
			published[w.name+"/"+s.name] = !w.unpublished
		}
	}
	for page, all := range map[string][]table{"../docs/benchmarks.md": slices.Concat(tables, []table{{name: "method"}}), "../README.md": {headline, headlineLocks}} {
		text, _ := os.ReadFile(page)
		path := filepath.Join(t.TempDir(), "page")
		os.WriteFile(path, text, 0o644)
		for _, table := range all {
			if err := rewrite(path, map[string]string{table.name: "new " + table.name + "\n"}); err != nil {
				t.Error(err)
			}
			if text, _ := os.ReadFile(path); !strings.Contains(string(text), "-->\nnew "+table.name+"\n<!--") {
				t.Errorf("%s: %s was not replaced", page, table.name)
			}
			for _, row := range table.rows {
				if !published[row.step] || row.peerStep != "" && !published[row.peerStep] {
					t.Errorf("the default run does not measure %q", row.title)
				}
			}
		}
	}
}
