package process

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/wait"
)

// AgedOptions describe the servers of StartAged.
type AgedOptions struct {
	Day        time.Duration // what a day is scaled to; 2s by default, and at least 1s
	RetainDays int           // replaces the retention of "cleat init", for example with the 1 day of its earlier releases
	Replicated bool          // the Generated profile, instead of one server without TLS and users
}

// Aged is a cluster with the bucket defaults and the continuous backup of "cleat init", on which days pass in seconds.
// Add buckets, write what should become old, and call Age. Add, Age and Pass belong to one goroutine.
type Aged struct {
	*Cluster
	JS      jetstream.JetStream // as App; it reconnects
	Backups string              // the target of the continuous backup
	Buckets []*AgedBucket

	Day, Retain, CompactAfter time.Duration // scaled
}

// StartAged starts the servers and the continuous backup. They end with the test.
func StartAged(t testing.TB, options AgedOptions) *Aged {
	t.Helper()
	a := &Aged{Day: cmp.Or(options.Day, 2*time.Second)}
	cluster := Options{Edit: func(_ *Server, text string) string { return a.scale(text, options.RetainDays) }}
	if !options.Replicated {
		defaults, err := BucketDefaults(t.TempDir())
		fatalIf(t, err)
		api, err := port.Address()
		fatalIf(t, err)
		cluster.Servers, cluster.Write = 1, func(_ int, s *Server, _ []string) string {
			s.API = api
			return fmt.Sprintf("server_name: %s\nlisten: %q\nhttp: %q\njetstream { store_dir: %q }\n%s", s.Name, s.Addr, s.HTTP, s.Data(),
				strings.Replace(defaults, "kv {", fmt.Sprintf("kv { http: %q,", api), 1))
		}
	}
	a.Cluster = Start(t, cluster)
	if a.Retain == 0 || a.CompactAfter == 0 {
		t.Fatal("process: the defaults of cleat init lack retain or compact_after")
	}
	nc := a.Servers[0].Connect(t, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	var err error
	a.JS, err = jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout))
	fatalIf(t, err)
	a.Backups = filepath.Join(a.Dir, "backups")
	// Four full copies a day, as in production, would take most of a test's CPU time.
	Background(t, a.Cleat(Backup, "backup", "create", a.Backups, "--follow", "--interval", "250ms", "--full-interval", (3*a.Day).String()))
	return a
}

var agedSetting = regexp.MustCompile(`\b(retain|compact_after): (\d+)([hd])\b`)

// scale shortens the periods in a configuration file, and records them.
func (a *Aged) scale(text string, retainDays int) string {
	return agedSetting.ReplaceAllStringFunc(text, func(setting string) string {
		m := agedSetting.FindStringSubmatch(setting)
		n, _ := strconv.Atoi(m[2]) // The pattern admits only digits.
		period := time.Duration(n) * a.Day
		if m[3] == "h" {
			period /= 24
		}
		if m[1] == "compact_after" {
			a.CompactAfter = period
		} else {
			period = cmp.Or(time.Duration(retainDays)*a.Day, period)
			a.Retain = period
		}
		return fmt.Sprintf("%s: %q", m[1], period)
	})
}

// Age lets time pass until everything written so far is older than the retention window, its delete markers have been
// compacted and have left the window too, and the first backups are pruned. It then restarts the servers. It takes
// CompactAfter plus Retain and a few seconds, mostly asleep, however many buckets there are.
func (a *Aged) Age(t testing.TB) {
	t.Helper()
	a.AwaitBackup(t)
	a.pass(t, a.CompactAfter)
	for _, b := range a.Buckets {
		b.awaitCompaction(t)
	}
	compacted := time.Now()
	a.pass(t, a.Retain)
	for _, b := range a.Buckets {
		b.awaitTrim(t, compacted)
	}
	wait.For(t, "a backup to prune", func() error {
		out, err := Output(a.Cleat(Backup, "backup", "prune", a.Backups, "--keep", a.Day.String()))
		if err == nil && !strings.Contains(out, "Deleted backup") {
			a.pass(t, a.Day/2)
			err = errors.New(out)
		}
		return err
	})
	a.Restart(t)
	a.AwaitBackup(t)
	for _, b := range a.Buckets {
		b.fill(t)
	}
}

// Pass lets scaled days pass, with the traffic of the busy and full buckets. Nothing writes to them between calls.
func (a *Aged) Pass(t testing.TB, days float64) {
	t.Helper()
	a.pass(t, time.Duration(days*float64(a.Day)))
}

func (a *Aged) pass(t testing.TB, period time.Duration) {
	t.Helper()
	start, step := time.Now(), a.Day/roundsPerDay
	for due := step; due <= period; due += step {
		time.Sleep(time.Until(start.Add(due)))
		for _, b := range a.Buckets {
			b.round(t)
		}
	}
	time.Sleep(time.Until(start.Add(period)))
}

// Restart restarts the servers in turn, which empties their change windows, and waits until every bucket answers.
func (a *Aged) Restart(t testing.TB) {
	t.Helper()
	for _, s := range a.Servers {
		fatalIf(t, s.Restart())
		fatalIf(t, s.Poll(startTimeout, s.Healthy))
	}
	for _, b := range a.Buckets {
		wait.For(t, "bucket "+b.Name, func() error {
			_, err := b.window()
			return err
		})
	}
}

// AwaitBackup waits until the continuous backup has everything that was written before the call.
func (a *Aged) AwaitBackup(t testing.TB) {
	t.Helper()
	now := time.Now()
	wait.For(t, "the backup to catch up", func() error {
		out, err := Output(a.Cleat("", "backup", "list", a.Backups, "-o", "json"))
		if err != nil {
			return err
		}
		var backups []backupSummary
		if err := json.Unmarshal([]byte(out), &backups); err != nil {
			return err
		}
		// Until the first increment, To is when the last bucket was copied, and the other buckets may be older.
		if !slices.ContainsFunc(backups, func(s backupSummary) bool {
			return s.Status == "complete" && s.To.After(now) && s.To.After(s.From) && len(s.Missing) == 0
		}) {
			return errors.New(out)
		}
		return nil
	})
}

type backupSummary struct {
	Status   string
	From, To time.Time
	Missing  []string
}

// Shell returns a command that runs a line of the manual, or a hint, in Cluster.Dir as App. "cleat" is the program under
// test, and the backup is in the directory "backups".
func (a *Aged) Shell(line string) *exec.Cmd {
	cleat := a.Cleat(App)
	if cleat.Err != nil {
		return cleat
	}
	cmd := exec.Command("sh", "-ec", `cleat() { "$0" "$@"; }; `+line, cleat.Path)
	cmd.Dir, cmd.Env = cleat.Dir, cleat.Env
	return cmd
}

func fatalIf(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
