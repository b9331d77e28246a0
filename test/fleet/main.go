// Command fleet measures three servers of cleat and of nats-server with a fleet of watchers, with a slow disk, or under
// overload, and prints a Markdown table. docs/benchmarks.md describes the methods.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

var (
	what     = flag.String("what", "watchers", "the benchmark: watchers, slowdisk or overload")
	systems  = flag.String("systems", "", "comma-separated `list` of cleat, nats and nats-always (default: those that the benchmark compares)")
	natsPath = flag.String("nats-server", "", "the nats-server `program` (default: build the version in go.mod)")
	duration = flag.Duration("for", 0, "measured time of slowdisk (default 10s) and overload (default 1m)")
	watchers = flag.Int("watchers", 10000, "watchers: connections")
	keys     = flag.Int("keys", 100, "keys in the bucket")
	puts     = flag.Int("puts", 20, "watchers: puts whose delivery is timed")
	clients  = flag.Int("clients", 64, "slowdisk and overload: connections")
	gets     = flag.Int("gets", 0, "overload: `percent` of the requests that are gets")
	syncTime = flag.Duration("sync", 5*time.Millisecond, "slowdisk: time added to each fsync")
)

// benchmark measures one system at a time, and returns a table row for it.
type benchmark struct {
	systems string
	columns []string
	measure func(system) ([]string, error)
}

// system is a server program and what to add to its configuration.
type system struct {
	command []string
	extra   string
}

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "fleet:", err)
		os.Exit(1)
	}
}

func run() error {
	b, ok := map[string]benchmark{"watchers": watcherFleet, "slowdisk": slowDisk, "overload": overload}[*what]
	switch {
	case !ok:
		return fmt.Errorf("unknown benchmark %q; use watchers, slowdisk or overload", *what)
	case min(*watchers, *keys, *puts, *clients) < 1 || *duration < 0 || *syncTime < time.Microsecond:
		return errors.New("-watchers, -keys, -puts, -clients, -for and -sync must be positive")
	case *gets < 0 || *gets > 100:
		return errors.New("-gets must be between 0 and 100")
	case *systems != "":
		b.systems = *systems
	}
	fmt.Printf("| System | %s |\n|---|%s\n", strings.Join(b.columns, " | "), strings.Repeat("---|", len(b.columns)))
	for name := range strings.SplitSeq(b.systems, ",") {
		s, err := systemNamed(name)
		if err != nil {
			return err
		}
		row, err := b.measure(s)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		fmt.Printf("| %s | %s |\n", name, strings.Join(row, " | "))
	}
	return nil
}

func systemNamed(name string) (s system, err error) {
	switch name {
	case "cleat":
		s.command, err = process.Command()
		return s, err
	case "nats":
		// By default it allows 1,000 watchers per bucket. This block replaces the one in the configuration.
		s.extra = "jetstream { store_dir: data, limits { default_max_consumers: -1 } }"
	case "nats-always":
		s.extra = process.SyncAlways
	default:
		return s, fmt.Errorf("unknown system %q; use cleat, nats or nats-always", name)
	}
	if s.command = []string{*natsPath}; *natsPath == "" {
		s.command, err = process.Reference()
	}
	return s, err
}

func milliseconds(d time.Duration) string { return fmt.Sprintf("%.1f", d.Seconds()*1e3) }

func perSecond(n int64, d time.Duration) int { return int(float64(n) / d.Seconds()) }

// microsecondsEach formats the CPU time of one of n operations.
func microsecondsEach(cpu time.Duration, n int64) string {
	return fmt.Sprintf("%.1f", cpu.Seconds()*1e6/float64(n))
}
