//go:build linux

package main

import (
	"debug/buildinfo"
	"errors"
	"fmt"
	"html"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

// setup says what was measured, and where.
type setup struct {
	cleat string // such as "cleat 0.8"; the title of cleat's column
	rest  string // the peers and the machine
}

// publish rewrites the tables of the manual that were measured completely. The others keep their figures, and their
// titles still name the version and the rounds that those came from.
func (r *results) publish(root string, with setup) error {
	manual, err := readPage(filepath.Join(root, "docs", "benchmarks.md"))
	if err != nil {
		return err
	}
	readme, err := readPage(filepath.Join(root, "README.md"))
	if err != nil {
		return err
	}
	var kept strings.Builder
	rewritten := 0
	for p, all := range map[*page][]table{manual: tables, readme: {headline}} {
		for _, t := range all {
			if !r.complete(t) {
				log.Printf("%s: table %s is left alone, because it lacks rows with %d rounds", filepath.Base(p.path), t.name, roundsMin)
				kept.WriteString(p.section(t.name))
				continue
			}
			p.replace(t.name, r.markdown(t, r.published(), with.cleat))
			rewritten++
		}
	}
	if rewritten == 0 {
		return errors.New("no table can be published")
	}
	method, err := with.method(manual.section("method"), kept.String())
	if err != nil {
		return err
	}
	if manual.replace("method", method); manual.err != nil || readme.err != nil {
		return errors.Join(manual.err, readme.err)
	}
	if r.complete(throughput) {
		err = os.WriteFile(filepath.Join(root, "docs", "benchmarks.svg"), []byte(r.chart(throughput)), 0o644)
	}
	return errors.Join(err, manual.write(), readme.write())
}

// method returns one line for this setup, followed by the old lines of the versions that the kept tables show.
func (s setup) method(old, kept string) (string, error) {
	const verb = " was measured "
	own := "- " + s.cleat + verb + s.rest + ".\n"
	lines := own
	for line := range strings.Lines(old) {
		version, _, _ := strings.Cut(strings.TrimPrefix(line, "- "), verb)
		switch {
		case line == own || !strings.Contains(kept, "| "+version+" |"):
		case version == s.cleat:
			return "", fmt.Errorf("other tables of %s are from another setup, so measure those again too:\n%s%s", version, line, own)
		default:
			lines += line
		}
	}
	return lines, nil
}

// describe reads the versions from the programs that were measured.
func describe(systems []*system) (setup, error) {
	own, err := exec.Command(systems[0].command[0], "version").Output()
	if err != nil {
		return setup{}, fmt.Errorf("read cleat's version: %w", err)
	}
	var versions []string
	for _, s := range systems {
		module := map[kind]string{natsDefault: natsModule, etcd: etcdModule}[s.kind]
		if module == "" {
			continue
		}
		info, err := buildinfo.ReadFile(s.command[0])
		if err != nil {
			return setup{}, fmt.Errorf("read the version of %s: %w", s.name, err)
		}
		for _, m := range append(info.Deps, &info.Main) {
			if m.Path == module {
				versions = append(versions, s.name+" "+strings.TrimPrefix(m.Version, "v"))
			}
		}
	}
	if len(versions) == 0 {
		return setup{}, errors.New("figures are published only beside those of a peer")
	}
	model := runtime.GOARCH
	if info, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		if m := regexp.MustCompile(`model name\s*: (.*)`).FindSubmatch(info); m != nil {
			model = string(m[1])
		}
	}
	return setup{
		cleat: "cleat " + string(regexp.MustCompile(`\d+\.\d+`).Find(own)),
		rest:  fmt.Sprintf("beside %s, on %d CPUs (%s)", strings.Join(versions, " and "), runtime.NumCPU(), model),
	}, nil
}

// page is a Markdown file with sections between <!-- bench:NAME --> and <!-- /bench:NAME -->.
type page struct {
	path, text string
	err        error // a section is missing
}

func readPage(path string) (*page, error) {
	text, err := os.ReadFile(path)
	return &page{path: path, text: string(text)}, err
}

func (p *page) write() error { return os.WriteFile(p.path, []byte(p.text), 0o644) }

func (p *page) bounds(name string) (from, to int) {
	begin := "<!-- bench:" + name + " -->\n"
	from, to = strings.Index(p.text, begin), strings.Index(p.text, "<!-- /bench:"+name+" -->")
	if from < 0 || to < from {
		p.err = fmt.Errorf("%s has no markers for %s", p.path, name)
		return 0, 0
	}
	return from + len(begin), to
}

func (p *page) section(name string) string {
	from, to := p.bounds(name)
	return p.text[from:to]
}

func (p *page) replace(name, content string) {
	from, to := p.bounds(name)
	p.text = p.text[:from] + content + p.text[to:]
}

// The chart follows the reader's color scheme, and has its own background so that it is legible on any page.
const chartStyle = `<style>
text { font: 12px sans-serif; fill: #1f2328 } .title { font-weight: 600 } .paper { fill: #ffffff } .peer { fill: #afb8c1 } .cleat { fill: #0969da }
@media (prefers-color-scheme: dark) { text { fill: #f0f6fc } .paper { fill: #0d1117 } .peer { fill: #656c76 } .cleat { fill: #58a6ff } }
</style>
`

// chart draws a table of rates as bars, in two columns of panels. Each panel has its own scale.
func (r *results) chart(t table) string {
	const panelWidth, panelHeight, barLeft, barMax = 440, 110, 165, 205
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" role="img">`+"\n%s", 2*panelWidth, (len(t.rows)+1)/2*panelHeight+10, chartStyle)
	b.WriteString(`<rect class="paper" width="100%" height="100%"/>` + "\n")
	for i, row := range t.rows {
		fmt.Fprintf(&b, `<g transform="translate(%d,%d)"><text class="title" x="16" y="24">%s</text>`+"\n", i%2*panelWidth, i/2*panelHeight, html.EscapeString(row.title))
		var medians []float64
		for _, s := range r.published() {
			if samples := r.of(row, s); len(samples) > 0 {
				medians = append(medians, samples.median())
			}
		}
		for j, s := range r.published() {
			samples := r.of(row, s)
			if len(samples) == 0 {
				continue
			}
			class, y, width := "peer", 34+18*j, barMax*samples.median()/slices.Max(medians)
			if s.kind == cleat {
				class = "cleat"
			}
			fmt.Fprintf(&b, `<text x="16" y="%d">%s</text><rect class="%s" x="%d" y="%d" width="%.0f" height="14"/><text x="%.0f" y="%[1]d">%[8]s</text>`+"\n",
				y+11, html.EscapeString(s.name), class, barLeft, y, width, barLeft+width+6, figure(samples.median()))
		}
		b.WriteString("</g>\n")
	}
	return b.String() + "</svg>\n"
}
