//go:build linux

package main

import (
	"errors"
	"fmt"
	"html"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
)

// publish rewrites the figures in the manual.
func (r *results) publish(root string) error {
	method, err := r.method(root)
	if err != nil {
		return err
	}
	page := map[string]string{"method": method}
	for _, t := range tables {
		page[t.name] = r.markdown(t, r.published(), true)
	}
	return errors.Join(rewrite(filepath.Join(root, "docs", "benchmarks.md"), page), r.publishReadme(root, headline), r.publishReadme(root, headlineLocks),
		os.WriteFile(filepath.Join(root, "docs", "benchmarks.svg"), []byte(r.chart(throughput)), 0o644))
}

func (r *results) publishReadme(root string, t table) error {
	return rewrite(filepath.Join(root, "README.md"), map[string]string{t.name: r.markdown(t, r.published(), false)})
}

// publishTable rewrites one table of the manual.
func (r *results) publishTable(root, name string) error {
	for _, t := range tables {
		if text := r.markdown(t, r.published(), true); t.name == name && text != "" {
			err := rewrite(filepath.Join(root, "docs", "benchmarks.md"), map[string]string{name: text})
			if err == nil && name == headlineLocks.name {
				err = r.publishReadme(root, headlineLocks)
			}
			return err
		}
	}
	return fmt.Errorf("-publish: no table %q was measured", name)
}

func (r *results) method(root string) (string, error) {
	list := exec.Command("go", "list", "-m", "-f", "{{.Version}}", natsModule, "go.etcd.io/etcd/server/v3")
	list.Dir = filepath.Join(root, "bench")
	out, err := list.Output()
	if err != nil {
		return "", fmt.Errorf("list the peers' versions: %w", err)
	}
	versions := strings.Fields(strings.ReplaceAll(string(out), "v", ""))
	own, err := exec.Command(filepath.Join(root, "bin", "cleat"), "version").Output()
	if err != nil {
		return "", fmt.Errorf("read cleat's version: %w", err)
	}
	model := runtime.GOARCH
	if info, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		if m := regexp.MustCompile(`model name\s*: (.*)`).FindSubmatch(info); m != nil {
			model = string(m[1])
		}
	}
	return fmt.Sprintf("The figures compare cleat %s with nats-server %s and etcd %s. All servers and clients shared %d CPUs (%s)\n"+
		"and one disk. Each figure is the median of %d rounds of %s, with their range in parentheses.\n",
		regexp.MustCompile(`\d+\.\d+`).Find(own), versions[0], versions[1], runtime.NumCPU(), model, r.rounds, r.length), nil
}

// rewrite replaces the text between <!-- bench:NAME --> and <!-- /bench:NAME --> for each name.
func rewrite(path string, sections map[string]string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	page := string(text)
	for name, content := range sections {
		begin, end := "<!-- bench:"+name+" -->\n", "<!-- /bench:"+name+" -->"
		before, rest, _ := strings.Cut(page, begin)
		_, after, ok := strings.Cut(rest, end)
		if !ok {
			return fmt.Errorf("%s has no markers for %s", path, name)
		}
		page = before + begin + content + end + after
	}
	return os.WriteFile(path, []byte(page), 0o644)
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
		best, _ := r.best(row, r.published())
		for j, s := range r.published() {
			samples := r.of(row, s)
			if len(samples) == 0 {
				continue
			}
			class, y, width := "peer", 34+18*j, barMax*median(samples)/median(r.of(row, best))
			if s.kind == cleat {
				class = "cleat"
			}
			fmt.Fprintf(&b, `<text x="16" y="%d">%s</text><rect class="%s" x="%d" y="%d" width="%.0f" height="14"/><text x="%.0f" y="%[1]d">%[8]s</text>`+"\n",
				y+11, html.EscapeString(s.name), class, barLeft, y, width, barLeft+width+6, figure(median(samples)))
		}
		b.WriteString("</g>\n")
	}
	return b.String() + "</svg>\n"
}
