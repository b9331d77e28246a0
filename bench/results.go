//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
)

// roundsMin is the number of rounds that a figure needs to be published, or to name a winner. Two equal systems agree on
// a winner in one of four runs of three rounds, but in only one of sixteen runs of five.
const roundsMin = 5

// results holds one sample per round of every metric.
type results struct {
	systems []*system
	samples map[string]rounds // by seriesName
}

// rounds maps the number of a round to its sample. A round that failed is missing.
type rounds map[int]float64

func seriesName(step string, s *system, m metric) string {
	return fmt.Sprint(step, "/", s.name, "/", m)
}

func newResults(systems []*system) *results { return &results{systems, map[string]rounds{}} }

func (r *results) add(step string, s *system, round int, m metrics) {
	for name, v := range m {
		at := seriesName(step, s, name)
		if r.samples[at] == nil {
			r.samples[at] = rounds{}
		}
		r.samples[at][round] = v
	}
}

// mergeFile adds the steps of earlier runs from a file, if it exists, and saves the result there. A step that was
// measured again is replaced for all systems, because only samples of one run can be compared.
func (r *results) mergeFile(path string) error {
	var earlier map[string]rounds
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &earlier)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the results in %s: %w", path, err)
	}
	stepOf := func(series string) string {
		parts := strings.SplitN(series, "/", 3)
		return strings.Join(parts[:len(parts)-1], "/")
	}
	again := map[string]bool{}
	for series := range r.samples {
		again[stepOf(series)] = true
	}
	maps.DeleteFunc(earlier, func(series string, _ rounds) bool { return again[stepOf(series)] })
	maps.Copy(r.samples, earlier)
	if text, err = json.Marshal(r.samples); err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o644)
}

// of returns a system's samples for a row.
func (r *results) of(row row, s *system) rounds {
	samples := r.samples[seriesName(row.stepOf(s), s, row.metric)]
	if row.per != "" {
		return samples.over(r.samples[seriesName(row.per, s, row.metric)])
	}
	return samples
}

// over divides the samples by those of the same rounds. The machine's speed varies far more between rounds than within
// one, so these ratios are steadier than the samples.
func (a rounds) over(b rounds) rounds {
	ratios := rounds{}
	for round, v := range a {
		if b[round] != 0 {
			ratios[round] = v / b[round]
		}
	}
	return ratios
}

// beats reports whether a is better than b in every round that they share, and they share enough.
func (a rounds) beats(b rounds, m metric) bool {
	shared := 0
	for round, ours := range a {
		theirs, ok := b[round]
		if !ok {
			continue
		}
		shared++
		if figure(ours) == figure(theirs) || (ours > theirs) != (m == rate) {
			return false
		}
	}
	return shared >= roundsMin
}

func (a rounds) sorted() []float64 { return slices.Sorted(maps.Values(a)) }

func (a rounds) median() float64 { return median(a.sorted()) }

// spread renders the range of the samples.
func (a rounds) spread() string {
	all := a.sorted()
	return fmt.Sprintf("(%s–%s)", figure(all[0]), figure(all[len(all)-1]))
}

func median(sorted []float64) float64 {
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// published returns the systems that the manual shows.
func (r *results) published() []*system {
	return slices.DeleteFunc(slices.Clone(r.systems), func(s *system) bool { return s.kind == baseline })
}

// complete reports whether every row of a table was measured often enough to be published.
func (r *results) complete(t table) bool {
	return !slices.ContainsFunc(t.rows, func(row row) bool { return len(r.of(row, r.systems[0])) < roundsMin })
}

// markdown renders the rows that were measured. The first system is cleat, whose column has the given title.
func (r *results) markdown(t table, systems []*system, title string, cell cellFunc) string {
	most := 0
	systems = slices.DeleteFunc(slices.Clone(systems), func(s *system) bool {
		samples := 0
		for _, row := range t.rows {
			samples = max(samples, len(r.of(row, s)))
		}
		most = max(most, samples)
		return samples == 0 && s.kind != cleat
	})
	if most == 0 {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, "| %d rounds | %s |", most, title)
	for _, s := range systems[1:] {
		b.WriteString(" " + s.name + " |")
	}
	b.WriteString("\n|---|" + strings.Repeat("--:|", len(systems)) + "\n")
	for _, row := range t.rows {
		measured := slices.DeleteFunc(slices.Clone(systems), func(s *system) bool { return len(r.of(row, s)) == 0 })
		if len(measured) == 0 {
			continue
		}
		b.WriteString("| " + row.title + " |")
		for _, s := range systems {
			text := absence(row, s)
			if n := len(r.of(row, s)); n > 0 && !row.skipped(s) {
				text = cell(row, s, measured)
				if n < most {
					text += fmt.Sprintf(", %d of %d rounds", n, most)
				}
			}
			b.WriteString(" " + text + " |")
		}
		b.WriteString("\n")
	}
	return b.String()
}

// absence says why a system has no figure in a row.
func absence(row row, s *system) string {
	if row.skipped(s) {
		return "not measured"
	}
	return "failed"
}

// cellFunc renders the samples of one of the systems that were measured for a row.
type cellFunc func(row row, s *system, measured []*system) string

// plainCell is for the manual. It has a system's median, in bold if it beat every other one in every round.
func (r *results) plainCell(row row, s *system, measured []*system) string {
	samples := r.of(row, s)
	undefeated := func(rival *system) bool { return rival != s && !samples.beats(r.of(row, rival), row.metric) }
	if len(measured) > 1 && !slices.ContainsFunc(measured, undefeated) {
		return "**" + figure(samples.median()) + "**"
	}
	return figure(samples.median())
}

// ratioCell is for the terminal. A rival's cell also has the median and range of the ratio of cleat to it. Without a
// ratio, the range is that of the samples.
func (r *results) ratioCell(row row, s *system, measured []*system) string {
	text, samples := r.plainCell(row, s, measured), r.of(row, s)
	if ratios := r.of(row, r.systems[0]).over(samples); s.kind != cleat && len(ratios) > 0 {
		text += "; " + figure(ratios.median()) + "× " + ratios.spread()
	} else if s.kind != cleat || len(measured) == 1 {
		text += " " + samples.spread()
	}
	return text
}

// figure rounds to three significant digits, and separates thousands.
func figure(v float64) string {
	v, _ = strconv.ParseFloat(strconv.FormatFloat(v, 'e', 2, 64), 64) // It was just formatted.
	text := strconv.FormatFloat(v, 'f', -1, 64)
	for at := len(text) - 3; at > 0 && math.Abs(v) >= 1000; at -= 3 {
		text = text[:at] + "," + text[at:]
	}
	return text
}

// report renders everything for the terminal.
func (r *results) report() string {
	var b strings.Builder
	for _, t := range append(slices.Clone(tables), development, wideCostTable(), sizes, removalTable(), lightTable()) {
		if text := r.markdown(t, r.systems, "cleat", r.ratioCell); text != "" {
			fmt.Fprintf(&b, "\n## %s\n\n%s", t.name, text)
		}
	}
	return b.String()
}
