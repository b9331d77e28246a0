package undo

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// agedUser runs command lines on one aged bucket.
type agedUser struct {
	*testing.T
	aged     *process.Aged
	bucket   *process.AgedBucket
	commands int
}

// try runs a line of the manual or a hint, and returns its standard output and standard error.
func (u *agedUser) try(line string) (stdout, stderr string, err error) {
	var out, notes strings.Builder
	cmd := u.aged.Shell(strings.NewReplacer("BUCKET", u.bucket.Name, "TARGET", "backups").Replace(line))
	cmd.Stdout, cmd.Stderr = &out, &notes
	u.commands++
	err = cmd.Run()
	return out.String(), notes.String(), err
}

func (u *agedUser) run(line string) (stdout, stderr string) {
	u.Helper()
	stdout, stderr, err := u.try(line)
	if err != nil {
		u.Fatalf("%s: %v\n%s%s", line, err, stdout, stderr)
	}
	return stdout, stderr
}

// values reads the bucket as an unmodified client does.
func (u *agedUser) values() map[string]string {
	w := must(u.bucket.KV.WatchAll(u.Context()))
	defer func() { _ = w.Stop() }() // The connection ends with the test.
	values := map[string]string{}
	for e := <-w.Updates(); e != nil; e = <-w.Updates() {
		if len(e.Value()) > 0 {
			values[e.Key()] = string(e.Value())
		}
	}
	return values
}

var hintedCommand = regexp.MustCompile(`(?m): (cleat (?:kv|backup) .*)$`)

// hints returns the commands that a text suggests.
func hints(text string) (commands []string) {
	for _, m := range hintedCommand.FindAllStringSubmatch(text, -1) {
		commands = append(commands, m[1])
	}
	return commands
}

// undoTable returns the second column of the table in undo.md, by its first.
func undoTable() map[string]string {
	rows := map[string]string{}
	page, _, _ := strings.Cut(string(must(os.ReadFile("../../docs/undo.md"))), "\n## ")
	for _, m := range regexp.MustCompile(`(?m)^\| (a .*) \| (.*) \|$`).FindAllStringSubmatch(page, -1) {
		rows[regexp.MustCompile(`\[|\].*`).ReplaceAllString(m[1], "")] = strings.Trim(m[2], "`")
	}
	return rows
}

// agedMistakes has a mistake for each row of that table. Those that have revisions give the message "oops".
var agedMistakes = map[string]string{
	"a wrong put":        "cleat kv put BUCKET once.a wrong --message oops",
	"a wrong import":     "cleat kv import BUCKET wrong.json --prune '>' --force --message oops",
	"a delete by filter": "cleat kv del BUCKET 'once.>' --force --message oops",
	"a key purge":        "cleat kv purge BUCKET once.a --force --message oops",
	"a wrong TTL":        "cleat kv edit BUCKET --ttl 1s --force",
	"a stream purge":     "",
	"a deleted bucket":   "cleat kv del BUCKET --force",
}

// agedCase is one mistake on one kind of bucket.
type agedCase struct {
	row    string
	bucket *process.AgedBucket
	good   map[string]string
	made   time.Time
}

// Each row of the undo table takes two commands, or three for a TTL, three days after the first change to old keys.
func TestUndoTableOnAgedBuckets(t *testing.T) {
	t.Parallel()
	for _, days := range []int{1, 7} {
		t.Run(fmt.Sprintf("window of %d days", days), func(t *testing.T) {
			t.Parallel()
			a := process.StartAged(t, process.AgedOptions{Day: effort.Pick(time.Second, 3*time.Second), RetainDays: days, Replicated: !testing.Short()})
			testUndoTable(t, a)
		})
	}
}

func testUndoTable(t *testing.T, a *process.Aged) {
	table := undoTable()
	if got, want := slices.Sorted(maps.Keys(table)), slices.Sorted(maps.Keys(agedMistakes)); !slices.Equal(got, want) {
		t.Fatalf("the table has the rows %q, want %q", got, want)
	}
	check(os.WriteFile(filepath.Join(a.Dir, "wrong.json"), []byte(`{"once.a": "other", "stray": "1"}`), 0o600))
	var cases []*agedCase
	for _, row := range slices.Sorted(maps.Keys(table)) {
		for _, traffic := range process.Traffics {
			cases = append(cases, &agedCase{row: row, bucket: a.Add(t, strings.ReplaceAll(row[2:], " ", "-")+"-"+string(traffic), traffic)})
		}
	}
	a.Age(t)
	a.AwaitBackup(t)
	for _, c := range cases {
		c.good, c.made = c.bucket.Values(), time.Now()
		if mistake := agedMistakes[c.row]; mistake == "" {
			check(must(a.JS.Stream(t.Context(), "KV_"+c.bucket.Name)).Purge(t.Context()))
		} else {
			(&agedUser{T: t, aged: a, bucket: c.bucket}).run(mistake)
		}
	}
	a.Buckets = slices.DeleteFunc(a.Buckets, func(b *process.AgedBucket) bool { return strings.HasPrefix(b.Name, "deleted") })
	a.Pass(t, 3)
	for _, b := range a.Buckets {
		b.Hold(t)
	}
	a.AwaitBackup(t)
	for _, c := range cases {
		t.Run(c.bucket.Name, func(t *testing.T) { c.undo(&agedUser{T: t, aged: a, bucket: c.bucket}, table[c.row]) })
	}
}

func (c *agedCase) undo(u *agedUser, advice string) {
	want, allowed := c.good, 2
	if selected := regexp.MustCompile(`KEY|FILTER`).FindString(advice); selected != "" { // The other keys stay as they are.
		want = u.values()
		want["once.a"], want["once.b"] = c.good["once.a"], c.good["once.b"]
	}
	switch {
	case strings.Contains(advice, "REVISION"):
		u.run(c.rollbackCommand(u, advice))
	case strings.Contains(advice, "the log prints"):
		if c.row == "a wrong TTL" {
			allowed = 3
			wait.True(u, "the keys to expire", func() bool { return len(u.values()) == 0 })
		}
		_, notes := u.run("cleat kv log BUCKET")
		for _, command := range hints(notes) {
			if strings.HasPrefix(command, "cleat kv edit") {
				u.run(command)
			} else if strings.HasPrefix(command, "cleat kv rollback") {
				u.run(command + " --force")
			}
		}
		defer func() {
			if _, notes := u.run("cleat kv log BUCKET"); !strings.Contains(notes, "may have been undone") || strings.Contains(notes, "kv edit") {
				u.Errorf("afterward, the log advises: %s", notes)
			}
		}()
	default:
		u.run(advice)
	}
	if u.commands > allowed {
		u.Errorf("it took %d commands", u.commands)
	}
	if got := u.values(); !maps.Equal(got, want) {
		u.Errorf("got %.20v, want %.20v", got, want)
	}
}

// rollbackCommand finds the mistake in the log, and completes the table's command.
func (c *agedCase) rollbackCommand(u *agedUser, advice string) string {
	source := ""
	if c.bucket.Window(u).OldestTime.After(c.made) {
		source = " --from-backup TARGET"
	}
	rows, _ := u.run("cleat kv log BUCKET -o json" + source)
	var log []struct {
		Revision uint64
		Message  string
		Writer   *struct{ Account string }
	}
	check(json.Unmarshal([]byte(rows), &log))
	for _, row := range log {
		if row.Message == "oops" && row.Writer != nil {
			if strings.Contains(advice, "--from-backup") {
				source = ""
			}
			return strings.NewReplacer("KEY", "once.a", "FILTER", "'once.>'", "REVISION", fmt.Sprint(row.Revision)).Replace(advice) + source + " --force"
		}
	}
	u.Fatalf("the log%s lacks the mistake:\n%s", source, rows)
	return ""
}

// The README's rollback restores a file that was stable for longer than the window, and the hints lead from a key that was
// deleted on Friday to its delete in the backup.
func TestStableFileAndFridaysDelete(t *testing.T) {
	t.Parallel()
	a := process.StartAged(t, process.AgedOptions{Day: time.Second, RetainDays: 1})
	for _, traffic := range process.Traffics {
		a.Add(t, string(traffic), traffic)
	}
	a.Age(t)
	deleted := map[string]uint64{}
	for _, b := range a.Buckets {
		deleted[b.Name] = b.Delete(t, "once.b")
	}
	a.Pass(t, 3)
	for _, b := range a.Buckets {
		t.Run(b.Name, func(t *testing.T) {
			u := &agedUser{T: t, aged: a, bucket: b}
			wait.True(t, "the delete to leave no trace", func() bool {
				rows, _ := u.run("cleat kv log BUCKET once.b -o jsonl")
				return rows == ""
			})
			b.Hold(t)
			for _, flag := range []string{"--before %[2]d", "--to %[1]d"} {
				good := must(b.KV.Get(t.Context(), "once.a")).Revision()
				u.run("cleat kv rollback BUCKET once.a --force " + fmt.Sprintf(flag, good, b.Put(t, "once.a", "bad")))
				if got := u.values()["once.a"]; got != "1" {
					t.Errorf("%s restores %q", flag, got)
				}
			}
			u.run("test $(cleat kv get BUCKET over.a --at 7 --raw) = 3")

			line, read := "cleat kv get BUCKET once.b", ""
			for range 2 {
				_, notes, _ := u.try(line)
				suggested := hints(notes)
				line, read = suggested[len(suggested)-1], read+notes
			}
			rows, _ := u.run(line)
			if !strings.Contains(read, "the retention window reaches back") || !regexp.MustCompile(fmt.Sprint(` `, deleted[b.Name], ` .*DELETE.*anonymous`)).MatchString(rows) {
				t.Fatalf("the hints lead to:\n%s%s", read, rows)
			}
			u.run(fmt.Sprint("cleat kv rollback BUCKET once.b --force --from-backup TARGET --before ", deleted[b.Name]))
			if got := u.values()["once.b"]; got != "1" {
				t.Errorf("the deleted key is %q", got)
			}
		})
	}
}
