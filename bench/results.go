//go:build linux

package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// results holds one sample per round of every metric.
type results struct {
	options
	systems []*system
	samples map[series][]float64
}

type series struct {
	step   string
	kind   kind
	metric metric
}

func newResults(o options, systems []*system) *results {
	return &results{o, systems, map[series][]float64{}}
}

func (r *results) add(step string, s *system, m metrics) {
	for name, v := range m {
		at := series{step, s.kind, name}
		r.samples[at] = append(r.samples[at], v)
	}
}

// of returns a system's samples for a row, in ascending order.
func (r *results) of(row row, s *system) []float64 {
	return slices.Sorted(slices.Values(r.samples[series{row.stepOf(s), s.kind, row.metric}]))
}

func median(sorted []float64) float64 {
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// published returns the systems that the manual shows.
func (r *results) published() []*system {
	return slices.DeleteFunc(slices.Clone(r.systems), func(s *system) bool { return s.kind == baseline })
}

// markdown renders the rows that were measured, with the best median of each in bold.
func (r *results) markdown(t table, systems []*system, spread bool) string {
	systems = slices.DeleteFunc(slices.Clone(systems), func(s *system) bool {
		return !slices.ContainsFunc(t.rows, func(row row) bool { return len(r.of(row, s)) > 0 })
	})
	if len(systems) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString("| |")
	for _, s := range systems {
		b.WriteString(" " + s.name + " |")
	}
	b.WriteString("\n|---|" + strings.Repeat("--:|", len(systems)) + "\n")
	for _, row := range t.rows {
		best, measured := r.best(row, systems)
		if measured == 0 {
			continue
		}
		b.WriteString("| " + row.title + " |")
		for _, s := range systems {
			if row.skipped(s) {
				b.WriteString(" not measured |")
				continue
			}
			b.WriteString(" " + r.cell(r.of(row, s), measured > 1 && r.ties(row, s, best), spread) + " |")
		}
		b.WriteString("\n")
	}
	return b.String()
}

// best returns the system with the best median in a row, and the number of systems that have one.
func (r *results) best(row row, systems []*system) (best *system, measured int) {
	for _, s := range systems {
		if v := r.of(row, s); len(v) > 0 {
			if measured++; best == nil || (median(v) > median(r.of(row, best))) == (row.metric == rate) {
				best = s
			}
		}
	}
	return best, measured
}

// ties reports whether a system shows the same figure as the best one.
func (r *results) ties(row row, s, best *system) bool {
	return len(r.of(row, s)) > 0 && figure(median(r.of(row, s))) == figure(median(r.of(row, best)))
}

func (r *results) cell(samples []float64, bold, spread bool) string {
	if len(samples) == 0 {
		return "failed"
	}
	text := figure(median(samples))
	if bold {
		text = "**" + text + "**"
	}
	if spread {
		text += fmt.Sprintf(" (%s–%s)", figure(samples[0]), figure(samples[len(samples)-1]))
	}
	if len(samples) < r.rounds {
		text += fmt.Sprintf(", %d of %d rounds", len(samples), r.rounds)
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

// report renders everything for the terminal, with the ratios of cleat's medians to those of the other systems.
func (r *results) report() string {
	var b strings.Builder
	for _, t := range append(slices.Clone(tables), development) {
		text := r.markdown(t, r.systems, true)
		if text == "" {
			continue
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s\n", t.name, text)
		for _, row := range t.rows {
			var ratios []string
			for _, s := range r.systems[1:] {
				if ours, theirs := r.of(row, r.systems[0]), r.of(row, s); len(ours) > 0 && len(theirs) > 0 && median(theirs) != 0 {
					ratios = append(ratios, fmt.Sprintf("%.2fx %s", median(ours)/median(theirs), s.name))
				}
			}
			if len(ratios) > 0 {
				fmt.Fprintf(&b, "- %s: %s\n", row.title, strings.Join(ratios, ", "))
			}
		}
	}
	return b.String()
}
