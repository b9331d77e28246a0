//go:build linux

package main

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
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

func addRounds(r *results, step string, s *system, m metric, samples ...float64) {
	for i, v := range samples {
		if !math.IsNaN(v) {
			r.add(step, s, i+1, metrics{m: v})
		}
	}
}

func TestTableShowsRatiosOfRoundsAndOnlyUnanimousWinners(t *testing.T) {
	systems := []*system{{name: "cleat", kind: cleat}, {name: "etcd", kind: etcd}, {name: "old", kind: baseline}}
	r, failed := newResults(systems), math.NaN()
	add := func(m metric, ours, theirs []float64) {
		addRounds(r, "a/b", systems[0], m, ours...)
		addRounds(r, "a/b", systems[1], m, theirs...)
	}
	add(rate, []float64{30_049, 10_000, 20_000, 40_000, 15_000}, []float64{60_098, 20_000, 25_000, 50_000, 60_000}) // The ranges overlap.
	add(cpu, []float64{1, 2, 3, 4, 5}, []float64{10, 20, 30, 40, 50})
	add(p99, []float64{1, 1, 1, 1, 11}, []float64{10, 10, 10, 10, 10})
	add(wait, []float64{1, 2, 3, 4, 5}, []float64{failed, 4, 6, 8, 10})
	add(requests, []float64{2, 2, 2, 2, 2}, []float64{2.001, 2.001, 2.001, 2.001, 2.001})
	add(memory, nil, []float64{5})
	addRounds(r, "a/b", systems[2], cpu, 0.1, 0.1, 0.1, 0.1, 0.1)
	addRounds(r, "a/c", systems[0], cpu, 1, 1, 1, 2, 10)
	all := table{rows: []row{
		newRow("lost", "a/b", rate), newRow("won", "a/b", cpu), newRow("disputed", "a/b", p99), newRow("too few", "a/b", wait),
		newRow("tied", "a/b", requests), newRow("failed", "a/b", memory), {title: "per", step: "a/b", metric: cpu, per: "a/c"},
	}}
	got := r.markdown(all, r.published(), "cleat 1.0", r.ratioCell)
	const want = `| 5 rounds | cleat 1.0 | etcd |
|---|--:|--:|
| lost | 20,000 | **50,000**; 0.5× (0.25–0.8) |
| won | **3** | 30; 0.1× (0.1–0.1) |
| disputed | 1 | 10; 0.1× (0.1–1.1) |
| too few | 3 | 7; 0.5× (0.5–0.5), 4 of 5 rounds |
| tied | 2 | 2; 1× (1–1) |
| failed | failed | 5 (5–5), 1 of 5 rounds |
| per | 2 (0.5–3) | failed |
`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if plain := r.markdown(all, r.published(), "cleat 1.0", r.plainCell); !strings.Contains(plain, "| lost | 20,000 | **50,000** |\n") || strings.ContainsAny(plain, "×(") {
		t.Errorf("a cell of the manual has more than one figure:\n%s", plain)
	}
	for _, th := range themes {
		svg, err := r.chart(all, th)
		for _, text := range []string{">lost<", ">won (less is better)<", ">etcd<", ">50,000<", ">failed<"} {
			if err != nil || !strings.Contains(string(svg), text) {
				t.Errorf("the chart%s lacks %s: %v", th.suffix, text, err)
			}
		}
	}
}

func TestResultsFileReplacesWholeSteps(t *testing.T) {
	systems := []*system{{name: "cleat", kind: cleat}, {name: "etcd", kind: etcd}}
	path := filepath.Join(t.TempDir(), "results")
	first, second := newResults(systems), newResults(systems)
	addRounds(first, "a/b", systems[0], rate, 1)
	addRounds(first, "a/c", systems[1], rate, 2)
	addRounds(second, "a/c", systems[0], rate, 3)
	if err := errors.Join(first.mergeFile(path), second.mergeFile(path)); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(second.samples); got != "map[a/b/cleat/0:map[1:1] a/c/cleat/0:map[1:3]]" {
		t.Errorf("the samples are %s", got)
	}
}

// copyManual copies the pages with the figures to a temporary repository. read joins them, the secondary page first.
func copyManual(t *testing.T) (root string, read func() *page) {
	root = t.TempDir()
	names := []string{secondaryPage, manualPage}
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join("..", name))
		to := filepath.Join(root, name)
		if err := errors.Join(err, os.MkdirAll(filepath.Dir(to), 0o755), os.WriteFile(to, text, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return root, func() *page {
		both := new(page)
		for _, name := range names {
			p, err := readPage(filepath.Join(root, name))
			if err != nil {
				t.Fatal(err)
			}
			both.text += p.text
		}
		return both
	}
}

func TestManualHasEveryLoss(t *testing.T) {
	_, read := copyManual(t)
	p := read()
	if got, want := p.section("losses"), losses(p); got != want {
		t.Errorf("the manual's losses are\n%s\nbut the tables say\n%s", got, want)
	}
	for _, table := range secondaryTables() {
		p.replace(table.name, "")
	}
	p.replace("thousand", `| 5 rounds | cleat 1.0 | nats-server | etcd |
|---|--:|--:|--:|
| Puts per second to 1,000 buckets | 900 | **1,100**, 4 of 5 rounds | failed |
| CPU per put to 1,000 buckets, µs | **900** | 1,100 | failed |
| Memory with 1,000 buckets, MiB | 1,000 | 1,100 | 999 |
`)
	const want = `| Puts per second to 1,000 buckets | 900 | **1,100**, 4 of 5 rounds | not measured | failed |
| Memory with 1,000 buckets, MiB | 1,000 | 1,100 | not measured | 999 |
`
	if got := losses(p); !strings.HasSuffix(got, "--:|\n"+want) {
		t.Errorf("the losses are\n%s", got)
	}
}

// measured returns results with n rounds of cleat for every metric of the published workloads that match.
func measured(workloads string, n int) *results {
	r := newResults([]*system{{name: "cleat", kind: cleat}})
	for _, w := range suite {
		if w.unpublished || !regexp.MustCompile(workloads).MatchString(w.name) {
			continue
		}
		for _, s := range w.steps {
			for m := range rivalRequests + 1 {
				addRounds(r, w.name+"/"+s.name, r.systems[0], m, slices.Repeat([]float64{1}, n)...)
			}
		}
	}
	return r
}

// A mistake here would otherwise appear only at the end of a long run.
func TestEveryRowIsMeasuredAndHasAPlace(t *testing.T) {
	root, read := copyManual(t)
	if err := measured("", roundsMin).publish(root, setup{"cleat 98.0", "here"}); err != nil {
		t.Fatal(err)
	}
	for _, table := range tables {
		if !strings.HasPrefix(read().section(table.name), "| 5 rounds | cleat 98.0 |") {
			t.Errorf("the default run does not replace %s", table.name)
		}
		for _, row := range table.rows {
			if row.peerStep != "" && len(measured("", 1).of(newRow("", row.peerStep, rate), &system{name: "cleat"})) == 0 {
				t.Errorf("the default run does not measure the peers of %q", row.title)
			}
		}
	}
	if got := read().section("method"); got != "- cleat 98.0 was measured here.\n" {
		t.Errorf("the method is %q", got)
	}
}

func TestPublishingSomeTablesKeepsTheOthersTrue(t *testing.T) {
	root, read := copyManual(t)
	if err := measured("", roundsMin).publish(root, setup{"cleat 98.0", "here"}); err != nil {
		t.Fatal(err)
	}
	before := read()
	if measured("", roundsMin-1).publish(root, setup{"cleat 99.0", "here"}) == nil {
		t.Error("four rounds were published")
	}
	if measured("^thousand$", roundsMin).publish(root, setup{"cleat 98.0", "there"}) == nil {
		t.Error("tables of one version are from two machines")
	}
	if read().text != before.text {
		t.Fatal("a refusal changed the page")
	}
	// The workload "put" fills only some rows of its tables.
	if err := measured("^(thousand|put)$", 7).publish(root, setup{"cleat 99.0", "there"}); err != nil {
		t.Fatal(err)
	}
	after := read()
	for _, table := range tables {
		if changed := after.section(table.name) != before.section(table.name); changed != (table.name == "thousand") {
			t.Errorf("table %s changed: %v", table.name, changed)
		}
	}
	if got := after.section("thousand"); !strings.HasPrefix(got, "| 7 rounds | cleat 99.0 |") {
		t.Errorf("the new table is %q", got)
	}
	if got := after.section("method"); got != "- cleat 99.0 was measured there.\n- cleat 98.0 was measured here.\n" {
		t.Errorf("the method is %q", got)
	}
}

func TestRecommendedSettingsAreThoseOfInit(t *testing.T) {
	text, err := os.ReadFile("../internal/cli/setup/templates/cleat.conf.tmpl")
	config := strings.ReplaceAll(string(text), "{{retain}}", "7d") // Only a directory from before 0.8 keeps 24h.
	if err != nil || !strings.Contains(config, initBuckets) || !strings.Contains(config, "exclusive_grants: true") {
		t.Errorf("cleat init no longer writes %s and exclusive_grants (%v)", initBuckets, err)
	}
}

// Equal names for different workloads have made the README contradict the manual.
func TestPublishedRowsHaveDistinctNames(t *testing.T) {
	seen := map[string]bool{}
	for _, table := range tables {
		for _, row := range table.rows {
			if seen[row.title] {
				t.Errorf("two rows are named %q", row.title)
			}
			seen[row.title] = true
		}
	}
}

func TestShuffleVisitsEveryKeyOutOfOrder(t *testing.T) {
	order := make([]int, rocksKeys)
	for i := range order {
		order[i] = shuffle(i, rocksKeys)
	}
	if slices.IsSorted(order) {
		t.Error("the keys are in order")
	}
	slices.Sort(order)
	if n := len(slices.Compact(order)); n != rocksKeys || order[n-1] != rocksKeys-1 {
		t.Errorf("%d keys are visited, up to %d", n, order[n-1])
	}
}
