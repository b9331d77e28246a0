// Command compare benchmarks cleat against nats-server, and writes the results into docs/benchmarks.md as tables and
// charts.
//
//	go run ./test/compare                                                              # less than ten minutes
//	go run ./test/compare -for 300ms -turns 1 -keys 1000,10000,100000 -settle 1s       # about a minute
//	go run ./test/compare -draw                                                        # the pictures alone, after a table was changed
//
// All systems run on this machine at the same time and are measured in turns, so that other load affects them equally.
// nats-server has the version in go.mod, and runs both with its defaults and with sync_interval: always.
package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// sizes holds the parameters of a run.
type sizes struct {
	clients []int
	turn    time.Duration
	turns   int
	keys    []int
	settle  time.Duration
	dir     string // for the files of the servers
}

func main() {
	var (
		run     sizes
		clients = flag.String("clients", "1,4,16,64,256", "how many clients at once")
		keys    = flag.String("keys", "10000,100000,1000000", "how many keys, where memory and restarts are measured")
		page    = flag.String("page", "docs/benchmarks.md", "the page whose figures are replaced; pictures go into a directory beside it, of its name")
		draw    = flag.Bool("draw", false, "measure nothing: draw the tables of the page")
	)
	flag.DurationVar(&run.turn, "for", time.Second, "how long a system is measured at a time")
	flag.IntVar(&run.turns, "turns", 3, "how often it is its turn, with each operation and number of clients")
	flag.DurationVar(&run.settle, "settle", 10*time.Second, "how long a server with many keys is left alone before its memory is looked at")
	flag.StringVar(&run.dir, "dir", "", "where the servers keep their files; empty: below the directory for temporary files, which has to be on a disk")
	flag.Parse()
	var err error
	if run.clients, err = numbers(*clients); err == nil {
		run.keys, err = numbers(*keys)
	}
	if err == nil && !*draw {
		err = measure(run, *page)
	}
	if err == nil {
		err = drawPage(*page)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "compare:", err)
		os.Exit(1)
	}
}

// numbers reads a list of positive numbers.
func numbers(list string) (all []int, err error) {
	for word := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("%q in %q is no positive number", word, list)
		}
		all = append(all, n)
	}
	return all, nil
}

// measure does all measurements, and then puts their tables into the page.
func measure(run sizes, page string) error {
	text, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	results := map[string]string{"run": describe()}
	var all []table
	for _, servers := range []int{1, 3} {
		t, err := measureOperations(run, servers)
		if err != nil {
			return err
		}
		all = append(all, t...)
	}
	t, err := measureKeys(run)
	if err != nil {
		return err
	}
	all = append(all, t)
	for _, t := range all {
		results[t.name] = t.markdown()
	}
	results["summary"] = summary(run, all).markdown()
	replaced, err := replace(string(text), results)
	if err != nil {
		return err
	}
	return os.WriteFile(page, []byte(replaced), 0o644)
}

// drawPage renders the charts of a page, and stops at the first error.
func drawPage(page string) error {
	text, err := os.ReadFile(page)
	if err != nil {
		return err
	}
	dir := strings.TrimSuffix(page, ".md")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, f := range figures {
		svg, err := f.draw(string(text))
		if err != nil {
			return fmt.Errorf("%s: %w", f.file, err)
		}
		if err := os.WriteFile(filepath.Join(dir, f.file), []byte(svg), 0o644); err != nil {
			return err
		}
	}
	return nil
}
