// Command run runs "go test" with the arguments given and closes with one line that counts:
//
//	1234 passed, 0 failed, 2 skipped
//
// It prints a line for each package, the output of what failed and the reason of what was skipped,
// and nothing of what passed; after half a minute without a line it says what it is at. Before the last line it repeats what the
// failed tests said, without the logs, for whoever sees only the end. It exits with 1 unless everything passed and something did.
//
// After a run of more than a minute, it also prints how long no test was running, which is compile time, and the slowest tests.
//
// With CI=true a skipped test counts as failed, unless effort.Long has deferred it to "make nightly" or skips.txt lists it.
// With -v, all output is printed as it arrives.
//
// A first argument of -quick selects the tests in quick.txt, and those of the packages that differ from main. -rest selects all others.
// Both take the place of packages.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/test/effort"
)

func main() {
	commands, err := parseSplit(quickTable).commands(os.Args[1:], localChanges, listPackages)
	if err != nil {
		fatal(err)
	}
	r := newReport(os.Stdout)
	r.times.begin(time.Now())
	r.strict = os.Getenv("CI") == "true"
	r.verbose = slices.Contains(os.Args, "-v")
	go r.tellProgress(time.Now()) // Until the process ends.
	for _, args := range commands {
		err = errors.Join(err, r.goTest(args))
	}
	r.close()
	if err != nil || r.failed > 0 || r.passed == 0 && !slices.Contains(os.Args, "-bench") {
		os.Exit(1)
	}
}

// goTest adds one run of "go test" to the report, and returns an error if that has failed.
func (r *report) goTest(args []string) error {
	cmd := exec.Command("go", append([]string{"test", "-json", "-pgo=off"}, args...)...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		fatal(err)
	}
	if err := cmd.Start(); err != nil {
		fatal(err)
	}
	if err := r.read(events); err != nil {
		fatal(err)
	}
	return cmd.Wait()
}

func fatal(err error) {
	fmt.Fprintln(os.Stderr, "run:", err)
	os.Exit(1)
}

// event is one line of "go test -json"; see "go doc test2json". Test is empty for a package.
type event struct {
	Action, Package, ImportPath, Test, Output string
	FailedBuild                               string
	Elapsed                                   float64
	Time                                      time.Time
}

type test struct{ pkg, name string }

// quiet is how long nothing is printed before the user is told that it goes on.
const quiet = 30 * time.Second

type report struct {
	mu                      sync.Mutex
	w                       io.Writer
	printed                 time.Time         // the last line
	running                 map[string]string // packages under way, each with the test that it began last
	passed, failed, skipped int
	deferred                int
	strict                  bool // a skip is a failure
	verbose                 bool
	output                  map[test][]string // of tests and packages that still run, and of builds
	blamed                  map[string]bool   // packages of which a test failed
	summary                 []string          // the failures in short
	times                   timing
}

func newReport(w io.Writer) *report {
	return &report{w: w, printed: time.Now(), running: map[string]string{}, output: map[test][]string{}, blamed: map[string]bool{}}
}

// tellProgress prints a line whenever there was none for long.
func (r *report) tellProgress(begun time.Time) {
	for now := range time.Tick(time.Second) {
		r.mu.Lock()
		if now.Sub(r.printed) >= quiet {
			r.progress(now.Sub(begun))
		}
		r.mu.Unlock()
	}
}

func (r *report) progress(elapsed time.Duration) {
	r.printed = time.Now()
	if len(r.running) == 0 {
		fmt.Fprintf(r.w, "...  %s: compiling\n", elapsed.Round(time.Second))
		return
	}
	var at []string
	for pkg, name := range r.running { // order: sorted below
		at = append(at, strings.TrimSpace(path.Base(pkg)+" "+name))
	}
	slices.Sort(at)
	fmt.Fprintf(r.w, "...  %s: %d passed; now %s\n", elapsed.Round(time.Second), r.passed, strings.Join(at, ", "))
}

func (r *report) read(events io.Reader) error {
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadBytes('\n')
		if len(line) > 0 {
			var e event
			if json.Unmarshal(line, &e) != nil { // Not from a test: a message of the go command.
				fmt.Fprintf(r.w, "%s", line)
			} else {
				r.add(e)
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (r *report) add(e event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.times.add(e)
	of := test{e.Package, e.Test}
	switch e.Action {
	case "start", "run":
		r.running[e.Package] = e.Test
	case "build-output":
		of = test{e.ImportPath, ""}
		fallthrough
	case "output":
		r.output[of] = append(r.output[of], e.Output)
		if r.verbose {
			fmt.Fprint(r.w, e.Output)
		}
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.endPackage(e)
		} else {
			r.endTest(e)
		}
		delete(r.output, of)
	}
}

func (r *report) endTest(e event) {
	if e.Action == "skip" {
		output := strings.Join(r.output[test{e.Package, e.Test}], "")
		if strings.Contains(output, effort.Deferred) {
			r.deferred++
			return
		}
		if r.strict && !maySkip(test{e.Package, e.Test}, output) {
			e.Action = "fail"
		}
	}
	switch e.Action {
	case "pass":
		r.passed++
		return
	case "skip":
		r.skipped++
	case "fail":
		r.failed++
		r.blamed[e.Package] = true
		r.summarize(test{e.Package, e.Test})
	}
	for _, line := range r.output[test{e.Package, e.Test}] {
		if !r.verbose && !strings.HasPrefix(line, "=== ") {
			fmt.Fprint(r.w, line)
		}
	}
}

// verdict matches a test's own messages, also from a subprocess, and a crash with the product's stack frames.
var verdict = regexp.MustCompile(`^\s*(\w+\.go:\d+: |\S+/internal/\S+\.go:\d+ \+0x|--- (FAIL|SKIP): |panic: |fatal error: |SIG[A-Z]+: |ThreadSanitizer: )`)

// verdictsMax is how many such lines of one test the summary has: the first and the last ones.
const verdictsMax = 16

func (r *report) summarize(failed test) {
	r.summary = append(r.summary, fmt.Sprintf("failed: %s %s", failed.pkg, failed.name))
	var lines []string
	for _, line := range r.output[failed] {
		if verdict.MatchString(line) {
			lines = append(lines, fmt.Sprintf("    %.300s", strings.TrimSpace(line)))
		}
	}
	if len(lines) > verdictsMax {
		lines = slices.Replace(lines, verdictsMax/2, len(lines)-verdictsMax/2, "    ...")
	}
	r.summary = append(r.summary, lines...)
}

func (r *report) endPackage(e event) {
	delete(r.running, e.Package)
	r.printed = time.Now()
	switch {
	case e.Action == "skip":
		return // A package without tests.
	case e.Action == "fail" && !r.blamed[e.Package]:
		// It did not build, or ended before a test could fail: a panic, a time-out, TestMain.
		r.failed++
		for _, line := range r.output[test{e.FailedBuild, ""}] {
			fmt.Fprint(r.w, line)
		}
		for at, lines := range r.output {
			if at.pkg == e.Package {
				fmt.Fprint(r.w, strings.Join(lines, ""))
				if slices.ContainsFunc(lines, verdict.MatchString) {
					r.summarize(at)
				}
			}
		}
	}
	fmt.Fprintf(r.w, "%-4s %s %.1fs\n", e.Action, e.Package, e.Elapsed)
}

func (r *report) close() {
	r.times.write(r.w)
	for _, line := range r.summary {
		fmt.Fprintln(r.w, line)
	}
	if r.deferred > 0 {
		fmt.Fprintln(r.w, r.deferred, effort.Deferred)
	}
	fmt.Fprintf(r.w, "%d passed, %d failed, %d skipped\n", r.passed, r.failed, r.skipped)
}
