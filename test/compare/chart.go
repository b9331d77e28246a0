package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strconv"
	"strings"
)

// figure is one chart: rows of panels that share a legend.
type figure struct {
	file, title string
	columns     int
	panels      []panel
}

// panel plots one column of a table against the first column. The second column selects the series of each row.
type panel struct {
	title, table, column string
	log                  bool
}

var figures = []figure{
	{"puts.svg", "Puts a second", 2, sides("puts", perSecond)},
	{"gets.svg", "Gets a second", 2, sides("gets", perSecond)},
	{"puts-latency.svg", "How long a put takes", 3, latencies("puts")},
	{"gets-latency.svg", "How long a get takes", 3, latencies("gets")},
	{"cpu.svg", "Processor time of all servers for an operation", 2, []panel{
		{"Puts, one server", "puts-1", cpuEach, true}, {"Puts, three servers", "puts-3", cpuEach, true},
		{"Gets, one server", "gets-1", cpuEach, true}, {"Gets, three servers", "gets-3", cpuEach, true},
	}},
	{"keys.svg", "A server with many keys", 2, []panel{
		{"Memory", "keys", memory, false}, {"Killed and started again", "keys", restart, false},
	}},
}

func sides(operation, column string) []panel {
	return []panel{{"One server", operation + "-1", column, false}, {"Three servers", operation + "-3", column, false}}
}

func latencies(operation string) (all []panel) {
	for _, side := range sides(operation, "") {
		for _, column := range percentiles {
			all = append(all, panel{side.title, side.table, column.name, true})
		}
	}
	return all
}

// Lengths in a picture, in pixels.
const (
	width       = 880
	panelsTop   = 66
	panelHeight = 250
	plotTop     = 44 // in a panel
	plotHeight  = 160
	plotLeft    = 52
	plotRight   = 18
)

// The chart follows the reader's color scheme. It has its own background, so it is legible on any page.
const style = `<style>
text { font: 12px -apple-system, "Segoe UI", "Noto Sans", Helvetica, Arial, sans-serif; fill: #1f2328 }
.head { font-size: 16px; font-weight: 600 } .name { font-weight: 600 }
.paper { fill: #ffffff; stroke: #d1d9e0 } .grid { stroke: #d1d9e0 }
.s0 { color: #0969da } .s1 { color: #bc4c00 } .s2 { color: #8250df }
polyline { fill: none; stroke: currentColor; stroke-width: 2 } path { fill: currentColor }
@media (prefers-color-scheme: dark) {
text { fill: #f0f6fc } .paper { fill: #0d1117; stroke: #3d444d } .grid { stroke: #3d444d }
.s0 { color: #58a6ff } .s1 { color: #f0883e } .s2 { color: #bc8cff }
}
</style>
`

// marks distinguish the series without relying on color. Each is drawn around the origin.
var marks = []string{"M-4,0a4,4 0 1,0 8,0a4,4 0 1,0 -8,0z", "M-3.5,-3.5h7v7h-7z", "M0,-5l5,8.5h-10z"}

// draw renders the charts for the tables in the page.
func (f figure) draw(page string) (string, error) {
	var b strings.Builder
	rows := (len(f.panels) + f.columns - 1) / f.columns
	height := panelsTop + rows*panelHeight
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" height="%d" role="img">`+"\n", width, height, height)
	fmt.Fprintf(&b, "<title>%s</title>\n%s", html.EscapeString(f.title), style)
	fmt.Fprintf(&b, `<rect class="paper" x="0.5" y="0.5" width="%d" height="%d" rx="6"/>`+"\n", width-1, height-1)
	fmt.Fprintf(&b, `<text class="head" x="16" y="28">%s</text>`+"\n", html.EscapeString(f.title))
	drawn := map[string]bool{}
	for i, p := range f.panels {
		t, err := find(page, p.table)
		if err != nil {
			return "", err
		}
		for _, row := range t.rows {
			drawn[row[1]] = true
		}
		fmt.Fprintf(&b, `<g transform="translate(%d,%d)">`+"\n", i%f.columns*width/f.columns, panelsTop+i/f.columns*panelHeight)
		if err := p.draw(&b, t, width/f.columns-plotLeft-plotRight); err != nil {
			return "", err
		}
		b.WriteString("</g>\n")
	}
	at := 22
	for i, c := range contenders() {
		if drawn[c.name] {
			fmt.Fprintf(&b, `<g class="s%d" transform="translate(%d,48)"><path d="%s"/><text x="10" y="4">%s</text></g>`+"\n", i, at, marks[i], html.EscapeString(c.name))
			at += 40 + 7*len(c.name)
		}
	}
	b.WriteString("</svg>\n")
	return b.String(), nil
}

func (p panel) draw(b *strings.Builder, t table, plotWidth int) error {
	var (
		places []string // labels of the x axis, evenly spaced
		values []float64
	)
	for _, row := range t.rows {
		if !slices.Contains(places, row[0]) {
			places = append(places, row[0])
		}
		if v, ok := t.value(row, p.column); ok {
			values = append(values, v)
		}
	}
	if len(values) == 0 {
		return fmt.Errorf("%s has no figures %q", t.name, p.column)
	}
	s := newScale(values, p.log)
	y := func(v float64) float64 { return plotTop + plotHeight*(1-s.at(v)) }
	x := func(place string) float64 {
		return plotLeft + float64(plotWidth)*(float64(slices.Index(places, place))+0.5)/float64(len(places))
	}
	fmt.Fprintf(b, `<text class="name" x="16" y="14">%s</text><text x="16" y="30">%s</text>`+"\n", html.EscapeString(p.title), html.EscapeString(p.column))
	for _, v := range s.ticks {
		fmt.Fprintf(b, `<line class="grid" x1="%d" x2="%d" y1="%.1f" y2="%.1[3]f"/><text class="y" x="%d" y="%.1f" dy="4" text-anchor="end">%s</text>`+"\n",
			plotLeft, plotLeft+plotWidth, y(v), plotLeft-6, y(v), short(v))
	}
	for _, place := range places {
		fmt.Fprintf(b, `<text x="%.1f" y="%d" text-anchor="middle">%s</text>`+"\n", x(place), plotTop+plotHeight+18, html.EscapeString(place))
	}
	fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="middle">%s</text>`+"\n", plotLeft+plotWidth/2, plotTop+plotHeight+35, html.EscapeString(t.head[0]))
	for i, c := range contenders() {
		var points, dots strings.Builder
		for _, row := range t.rows {
			if v, ok := t.value(row, p.column); ok && row[1] == c.name {
				fmt.Fprintf(&points, "%.1f,%.1f ", x(row[0]), y(v))
				fmt.Fprintf(&dots, `<path transform="translate(%.1f,%.1f)" d="%s"/>`, x(row[0]), y(v), marks[i])
			}
		}
		if points.Len() == 0 {
			continue
		}
		fmt.Fprintf(b, `<g class="s%d"><polyline points="%s"/>%s</g>`+"\n", i, strings.TrimSpace(points.String()), dots.String())
	}
	return nil
}

// scale is an axis that goes from its first tick to its last.
type scale struct {
	log   bool
	ticks []float64
}

func newScale(values []float64, log bool) scale {
	low, high := slices.Min(values), slices.Max(values)
	s := scale{log: log}
	if !log {
		// Use the smallest round step that needs at most five intervals.
		for step := range round(high / 100) {
			if high <= 5*step {
				for v := 0.0; v < high+step; v += step {
					s.ticks = append(s.ticks, v)
				}
				return s
			}
		}
	}
	for v := range round(low / 10) {
		if v <= low {
			s.ticks = s.ticks[:0]
		}
		if s.ticks = append(s.ticks, v); v >= high && len(s.ticks) > 1 {
			break
		}
	}
	if len(s.ticks) > 7 { // Keep only the powers of ten and the last tick.
		last := len(s.ticks) - 1
		s.ticks = slices.DeleteFunc(slices.Clone(s.ticks), func(v float64) bool {
			return v != s.ticks[0] && v != s.ticks[last] && !powerOfTen(v)
		})
	}
	return s
}

// round yields 1, 2, 5, 10, 20, 50 and so on, starting with the largest one that does not exceed the given number.
func round(from float64) func(yield func(float64) bool) {
	return func(yield func(float64) bool) {
		for exponent := int(math.Floor(math.Log10(from))); ; exponent++ {
			for _, digit := range []string{"1", "2", "5"} {
				v, _ := strconv.ParseFloat(fmt.Sprintf("%se%d", digit, exponent), 64) // Parsing is exact, whereas multiplication would round.
				if !yield(v) {
					return
				}
			}
		}
	}
}

func powerOfTen(v float64) bool { return strings.HasPrefix(strconv.FormatFloat(v, 'e', -1, 64), "1e") }

// at returns the position of a value on the axis: 0 at the first tick, 1 at the last.
func (s scale) at(v float64) float64 {
	first, last := s.ticks[0], s.ticks[len(s.ticks)-1]
	if s.log {
		return math.Log(v/first) / math.Log(last/first)
	}
	return (v - first) / (last - first)
}

// short writes a round number for an axis.
func short(v float64) string {
	if v >= 1000 {
		return strconv.FormatFloat(v/1000, 'g', 6, 64) + "k"
	}
	return strconv.FormatFloat(v, 'g', 6, 64)
}
