//go:build linux

package main

import (
	"slices"
	"strconv"
	"strings"
)

// rivals are the columns of the table of losses, after cleat's.
var rivals = []string{"nats-server", "nats-server with fsync", "etcd"}

// losses renders the rows of the page's tables in which another system has a better median than cleat. It reads the page
// instead of the samples, because a run may rewrite only some of the tables.
func losses(p *page) string {
	var b strings.Builder
	b.WriteString("| | cleat | " + strings.Join(rivals, " | ") + " |\n|---|" + strings.Repeat("--:|", 1+len(rivals)) + "\n")
	for _, t := range secondaryTables() {
		var systems []string
		for line := range strings.Lines(p.section(t.name)) {
			cells := strings.Split(strings.Trim(line, "| \n"), " | ")
			if systems == nil {
				systems = cells
				continue
			}
			i := slices.IndexFunc(t.rows, func(r row) bool { return r.title == cells[0] })
			if i < 0 || !slices.ContainsFunc(cells[2:], func(cell string) bool { return better(cell, cells[1], t.rows[i].metric) }) {
				continue
			}
			b.WriteString("| " + cells[0] + " | " + cells[1] + " |")
			for _, name := range rivals {
				cell := "not measured"
				if at := slices.Index(systems, name); at >= 0 {
					cell = cells[at]
				}
				b.WriteString(" " + cell + " |")
			}
			b.WriteString("\n")
		}
	}
	return b.String()
}

// better reports whether cell a has a better figure than cell b.
func better(a, b string, m metric) bool {
	parse := func(cell string) (float64, error) {
		cell, _, _ = strings.Cut(cell, ", ") // The number of rounds may follow.
		return strconv.ParseFloat(strings.NewReplacer("*", "", ",", "").Replace(cell), 64)
	}
	x, errA := parse(a)
	y, errB := parse(b)
	return errA == nil && errB == nil && m != roundTrip && x != y && (x > y) == (m == rate)
}
