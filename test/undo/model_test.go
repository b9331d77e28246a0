package undo

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

var modelFilters = []string{">", "m.>", "m.1", "once.a"}

// model checks the tool's answers against the whole history of an aged bucket, which is in bucket.Changes.
type model struct {
	agedUser
	random *rand.Rand
	firsts map[uint64]uint64 // the first revision of a revision's transaction
	pruned uint64            // the backup has every change after this revision
}

func (m *model) last() uint64 { return uint64(len(m.bucket.Changes)) }

// first returns the first revision of the transaction or single write that has a revision.
func (m *model) first(revision uint64) uint64 {
	if first, ok := m.firsts[revision]; ok {
		return first
	}
	return revision
}

// record adds a transaction to the history.
func (m *model) record(changes []process.Change) {
	first := m.last() + 1
	for _, c := range changes {
		c.Revision = m.last() + 1
		m.bucket.Changes, m.firsts[c.Revision] = append(m.bucket.Changes, c), first
	}
}

func (m *model) write(count int) {
	for range count {
		keys, value := m.random.Perm(4), fmt.Sprint("v", m.last()+1)
		switch key := fmt.Sprint("m.", keys[0]); m.random.IntN(4) {
		case 0:
			m.bucket.Delete(m, key)
		case 1:
			var ops []natskv.Op
			var changes []process.Change
			for _, k := range keys[:3] {
				ops = append(ops, natskv.Op{Key: fmt.Sprint("m.", k), Value: []byte(value)})
				changes = append(changes, process.Change{Key: fmt.Sprint("m.", k), Value: value})
			}
			must(must(natskv.Open(m.Context(), m.aged.JS, m.bucket.Name)).Commit(m.Context(), ops))
			m.record(changes)
		default:
			m.bucket.Put(m, key, value)
		}
	}
}

// stateAt returns the keys that match a filter as of a revision, and the other keys as of rest.
func (m *model) stateAt(filter string, revision, rest uint64) map[string]string {
	values := map[string]string{}
	for _, c := range m.bucket.Changes {
		if selected := subject.Match(filter, c.Key); selected && c.Revision > revision || !selected && c.Revision > rest {
			continue
		}
		values[c.Key] = c.Value
		if c.Deleted {
			delete(values, c.Key)
		}
	}
	return values
}

var logRow = regexp.MustCompile(`(?m)^│ +(\d+)(?:-(\d+))? │[^│]*│ (\w+) +│ ([^ │]*)`)

// checkLog runs a log, and returns the revisions that it lists. Each change is listed or in a gap.
func (m *model) checkLog(line, filter string) (listed []uint64) {
	table, notes := m.run(line)
	complete := m.bucket.Window(m).OldestRevision
	if strings.Contains(line, "--from-backup") {
		complete = m.pruned
	}
	missing := map[uint64]bool{}
	for _, row := range logRow.FindAllStringSubmatch(table, -1) {
		from := must(strconv.ParseUint(row[1], 10, 64))
		to, _ := strconv.ParseUint(row[2], 10, 64) // Most rows have one revision.
		switch c := m.bucket.Changes[from-1]; {
		case row[3] == "GAP" && max(from, to) <= complete:
			for revision := from; revision <= max(from, to); revision++ {
				missing[revision] = true
			}
		case row[4] == c.Key && (row[3] == "DELETE") == c.Deleted && row[3] != "GAP":
			listed = append(listed, from)
		default:
			m.Fatalf("%s: wrong row %q; all changes after revision %d are known\n%s", line, row[0], complete, table)
		}
	}
	for _, c := range m.bucket.Changes {
		if subject.Match(filter, c.Key) && !missing[c.Revision] && !slices.Contains(listed, c.Revision) {
			m.Fatalf("%s omits revision %d silently:\n%s", line, c.Revision, table)
		}
	}
	m.follow(notes, filter)
	return listed
}

func (m *model) checkAt(filter string, revision uint64) {
	line := fmt.Sprintf("cleat kv export BUCKET '%s' --at %d -o json", filter, revision)
	out, notes, err := m.try(line)
	if err != nil {
		m.checkRefusal(line, notes, filter, revision >= m.bucket.Window(m).OldestRevision)
		return
	}
	got := map[string]string{}
	check(json.Unmarshal([]byte(out), &got))
	if want := m.stateAt(filter, revision, 0); !maps.Equal(got, want) {
		m.Fatalf("%s: got %.20v, want %.20v", line, got, want)
	}
}

var (
	momentFlag     = regexp.MustCompile(`--(before|to) (\S+)`)
	backupRevision = regexp.MustCompile(`as of \S+, revision (\d+)`)
)

// checkRollback carries out a rollback, and returns what it has printed on standard error.
func (m *model) checkRollback(line, filter string) (notes string, ok bool) {
	flag, start := momentFlag.FindStringSubmatch(line), m.bucket.Window(m).OldestRevision
	out, notes, err := m.try(line + " --force -o jsonl")
	target, notRevision := strconv.ParseUint(flag[2], 10, 64)
	if notRevision != nil && err == nil {
		target = must(strconv.ParseUint(backupRevision.FindStringSubmatch(notes)[1], 10, 64))
	} else if flag[1] == "before" {
		target = m.first(target) - 1
	}
	if strings.Contains(line, "--from-backup") {
		start = m.pruned
	}
	want := m.stateAt(filter, target, m.last())
	switch {
	case err == nil:
	case strings.Contains(notes, "no key of"): // That is an answer too, and checked below.
	case strings.Contains(notes, "inside a transaction") && flag[1] == "to" && m.first(target+1) <= target:
		m.follow(notes, filter)
		return notes, true
	default:
		m.checkRefusal(line, notes, filter, target >= start || notRevision != nil)
		return notes, false
	}
	var changes []process.Change
	values := m.values()
	for row := range strings.Lines(out) {
		var c struct{ Key string }
		check(json.Unmarshal([]byte(row), &c))
		changes = append(changes, process.Change{Key: c.Key, Value: values[c.Key], Deleted: values[c.Key] == ""})
	}
	m.record(changes)
	if !maps.Equal(values, want) {
		m.Fatalf("%s: got %.20v, want %.20v\n%s", line, values, want, notes)
	}
	return notes, true
}

func (m *model) checkRefusal(line, notes, filter string, known bool) {
	if known || len(hints(notes)) == 0 && !strings.Contains(notes, "no backup has") {
		m.Fatalf("%s is refused: %s", line, notes)
	}
	m.follow(notes, filter)
}

// follow executes every command that a text suggests. Only one that needs a backup may fail, where that was pruned.
func (m *model) follow(text, filter string) {
	for _, line := range hints(text) {
		switch {
		case strings.HasPrefix(line, "cleat kv log") && strings.Contains(line, "--from-backup"):
			m.checkLog(line, filter)
		case strings.HasPrefix(line, "cleat kv rollback"):
			if notes, ok := m.checkRollback(line, filter); !ok && !strings.Contains(line, "--from-backup") {
				m.Fatalf("the hint %s fails: %s", line, notes)
			}
		default:
			m.Fatalf("unexpected hint: %s", line)
		}
	}
}

// Every answer of the tool about an aged bucket agrees with its whole history, or says what is missing.
func TestToolMatchesWholeHistory(t *testing.T) {
	t.Parallel()
	a := process.StartAged(t, process.AgedOptions{Day: time.Second, RetainDays: 2, Replicated: !testing.Short()})
	var models []*model
	for seed := range effort.Pick(3, 12) {
		traffic := process.Traffics[seed%3]
		var flags []string
		if seed%4 == 2 && !testing.Short() { // On a single server, the restart in Age would empty it.
			flags = []string{"--storage", "memory", "--retain", a.Retain.String()}
		}
		m := &model{agedUser: agedUser{T: t, aged: a, bucket: a.Add(t, fmt.Sprint(traffic, seed), traffic, flags...)},
			random: rand.New(rand.NewPCG(uint64(seed), 81)), firsts: map[uint64]uint64{}}
		m.write(6)
		models = append(models, m)
	}
	a.Age(t)
	a.AwaitBackup(t)
	for _, m := range models {
		m.pruned = m.last()
		m.write(6)
	}
	a.Pass(t, 3)
	for _, m := range models {
		m.bucket.Hold(t)
		m.write(4)
	}
	for _, m := range models {
		t.Run(m.bucket.Name, func(t *testing.T) {
			m.T = t
			for i := range effort.Pick(4, 16) {
				// A user takes revisions from the log, or knows them from elsewhere.
				filter := modelFilters[i%len(modelFilters)]
				listed := m.checkLog(fmt.Sprintf("cleat kv log BUCKET '%s'", filter), filter)
				known := append(listed[:min(len(listed), 6)], 1+m.random.Uint64N(m.last()), m.pruned+1)
				pick := func() uint64 { return known[m.random.IntN(len(known))] }
				m.checkAt(filter, pick())
				for _, flag := range []string{"--to", "--before"} {
					m.checkRollback(fmt.Sprintf("cleat kv rollback BUCKET '%s' %s %d", filter, flag, pick()), filter)
				}
			}
		})
	}
}
