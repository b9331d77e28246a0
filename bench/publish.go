//go:build linux

package main

import (
	"debug/buildinfo"
	"errors"
	"fmt"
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

// The manual has the first tables, and the rows that cleat loses in the others.
const (
	manualPage    = "docs/benchmarks.md"
	secondaryPage = "bench/RESULTS.md"

	firstSecondary = "wide"
)

func manualTables() []table {
	return tables[:slices.IndexFunc(tables, func(t table) bool { return t.name == firstSecondary })]
}

func secondaryTables() []table { return tables[len(manualTables()):] }

// publish rewrites the tables that were measured completely, and the README's chart. The others keep their figures, and
// their titles still name the version and the rounds that those came from.
func (r *results) publish(root string, with setup) error {
	if !slices.ContainsFunc(tables, r.complete) {
		return errors.New("no table can be published")
	}
	manual, err := r.rewrite(filepath.Join(root, manualPage), manualTables(), with)
	if err != nil {
		return err
	}
	secondary, err := r.rewrite(filepath.Join(root, secondaryPage), secondaryTables(), with)
	if err != nil {
		return err
	}
	manual.replace("losses", losses(secondary))
	if err := errors.Join(manual.err, secondary.err); err != nil {
		return err
	}
	if r.complete(headline) {
		err = r.writeCharts(filepath.Join(root, "docs", "benchmarks"), headline)
	}
	return errors.Join(err, manual.write(), secondary.write())
}

// rewrite returns a page with new figures in those of its tables that are complete.
func (r *results) rewrite(path string, tables []table, with setup) (*page, error) {
	p, err := readPage(path)
	if err != nil {
		return nil, err
	}
	var kept strings.Builder
	for _, t := range tables {
		if r.complete(t) {
			p.replace(t.name, r.markdown(t, r.published(), with.cleat, r.plainCell))
			continue
		}
		log.Printf("table %s is left alone, because it lacks rows with %d rounds", t.name, roundsMin)
		kept.WriteString(p.section(t.name))
	}
	if !slices.ContainsFunc(tables, r.complete) {
		return p, nil
	}
	method, err := with.method(p.section("method"), kept.String())
	p.replace("method", method)
	return p, err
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
