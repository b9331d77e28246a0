package kvclient

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	pastKeys    = []string{"a.1", "a.2", "b.1", "b.2", "b.3"}
	pastFilters = []string{">", "a.>", "a.1", "b.3"}
)

// liveKeys has the revision of each key that has a value.
type liveKeys map[string]uint64

func (keys liveKeys) matching(filter string) liveKeys {
	selected := maps.Clone(keys)
	maps.DeleteFunc(selected, func(key string, _ uint64) bool { return !subject.Match(filter, key) })
	return selected
}

// pastWrite is a revision in the model.
type pastWrite struct {
	key           string
	first         uint64   // of its transaction
	before, after liveKeys // before is the state that preceded the transaction
	purged        bool
}

// pastModel remembers the whole history of a bucket whose window is so small that it keeps only the last few removals.
type pastModel struct {
	*retainedBucket
	random *rand.Rand
	writes []pastWrite // by revision
	live   liveKeys
	seen   map[string]int
}

func (m *pastModel) open() *natskv.Bucket {
	b, err := natskv.Open(m.ctx, m.JS, "B")
	m.check(err)
	return b
}

func (m *pastModel) last() uint64 { return uint64(len(m.writes) - 1) }

// before returns the acceptable states before a revision and its transaction. A purge erases the headers that mark a
// transaction. If all members that the window must still have are purged, they may count as separate writes (ADR 70).
func (m *pastModel) before(revision uint64) []liveKeys {
	w := m.writes[revision]
	if w.first == revision {
		return []liveKeys{w.before}
	}
	hasMember := func(writes []pastWrite, purged bool) bool {
		return slices.ContainsFunc(writes, func(o pastWrite) bool { return o.first == w.first && o.purged == purged })
	}
	inWindow := m.writes[min(m.open().Window.OldestRevision, m.last())+1:]
	if !hasMember(m.writes, true) || hasMember(inWindow, false) {
		return []liveKeys{w.before}
	}
	return []liveKeys{w.before, m.writes[revision-1].after}
}

// purge records that the values written so far to the keys of a filter are erased.
func (m *pastModel) purge(filter string) {
	for i, w := range m.writes {
		if w.after[w.key] != 0 && subject.Match(filter, w.key) {
			m.writes[i].purged = true
		}
	}
}

// commit makes one write or transaction. The value of a put is its revision.
func (m *pastModel) commit(keys []string, op kv.Operation) {
	first, before := m.last()+1, maps.Clone(m.live)
	var ops []natskv.Op
	for _, key := range keys {
		ops = append(ops, natskv.Op{Key: key, Operation: op})
		delete(m.live, key)
		if op == kv.Put {
			m.live[key], ops[len(ops)-1].Value = m.last()+1, fmt.Append(nil, m.last()+1)
		}
		if op == kv.Purge {
			m.purge(key)
		}
		m.writes = append(m.writes, pastWrite{key: key, first: first, before: before, after: maps.Clone(m.live)})
	}
	b := m.open()
	var err error
	if len(ops) > 1 {
		_, err = b.Commit(m.ctx, ops)
	} else {
		_, err = b.Write(m.ctx, &natskv.Entry{Key: keys[0], Value: ops[0].Value, Operation: op}, nil)
	}
	m.check(err)
	if start := b.Window.OldestRevision; m.open().Window.OldestTime.Equal(b.Window.OldestTime) { // It has dropped nothing.
		if !m.answers(MomentBefore(m.last()), ">", before) {
			m.t.Fatalf("--before %d is refused, although the window starts at %d", m.last(), start)
		}
		if start == first {
			m.seen["first change of the window"]++
		}
	}
}

func (m *pastModel) step() {
	keys := slices.Clone(pastKeys)
	m.random.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	switch n := m.random.IntN(20); {
	case n < 8:
		m.commit(keys[:1], kv.Put)
	case n < 11:
		m.commit(keys[:3], kv.Put)
	case n < 15:
		m.commit(keys[:1+n%2], kv.Delete)
	case n < 16:
		m.commit(keys[:1], kv.Purge)
	case n < 17:
		s, err := m.JS.Stream(m.ctx, "KV_B")
		m.check(err)
		m.check(s.Purge(m.ctx, jetstream.WithPurgeSubject("$KV.B.a.>")))
		m.purge("a.>")
		m.live = m.live.matching("b.>")
	default:
		m.check(m.store.PurgeDeletes(m.ctx, jetstream.DeleteMarkersOlderThan(-1)))
	}
}

// resize sets the bound of the window. A bound of one byte empties it, as a long quiet time does.
func (m *pastModel) resize(bytes int) {
	cfg := m.open().Info.Config
	cfg.Metadata[api.MetadataRetainBytes] = strconv.Itoa(bytes)
	_, err := m.JS.UpdateStream(m.ctx, cfg)
	m.check(err)
	wait.True(m.t, "the window to shrink", func() bool { return m.open().Window.Bytes <= uint64(bytes) })
}

var hintedRollback = regexp.MustCompile(`kv rollback B .*--(before|to) (\d+)( --from-backup)?`)

// answers reports whether a read succeeds. It fails the test if the answer is wrong, or a refusal has a wrong hint.
func (m *pastModel) answers(at *Moment, filter string, want ...liveKeys) bool {
	name := strings.Join(at.Flag(), " ")
	entries, err := Past{m.Client, "B", at}.read(m.ctx, m.open(), filter)
	if refusal, ok := errors.AsType[*cli.Error](err); ok && strings.Contains(err.Error(), "outside the retention window") {
		m.checkHints(refusal.Hints, filter)
		return false
	}
	m.check(err)
	got := liveKeys{}
	for _, e := range entries {
		if !e.Deleted {
			got[e.Key] = e.Revision
		}
		if !e.Deleted && !e.Erased && string(e.Value) != fmt.Sprint(e.Revision) {
			m.t.Fatalf("%s %s: %+v", filter, name, e)
		}
	}
	if !slices.ContainsFunc(want, func(keys liveKeys) bool { return maps.Equal(got, keys.matching(filter)) }) {
		m.t.Fatalf("%s %s: got %v, want the matching keys of one of %v", filter, name, got, want)
	}
	return true
}

func (m *pastModel) checkHints(hints []string, filter string) {
	if !strings.Contains(strings.Join(hints, "\n"), "cleat kv ") {
		m.t.Fatalf("no command in %q", hints)
	}
	for _, hint := range hints {
		words := hintedRollback.FindStringSubmatch(hint)
		if words == nil {
			continue
		}
		revision, _ := strconv.ParseUint(words[2], 10, 64) // The pattern admits only digits.
		switch {
		case words[3] == "":
			m.seen["hint within the window"]++
			if !m.answers(MomentBefore(revision), filter, m.before(revision)...) {
				m.t.Fatalf("refused: %s", hint)
			}
		case words[1] == "to":
			listed, _ := m.list(filter, ChangeOptions{Retained: true}, 0)
			next := revision + 1
			for next <= m.last() && !subject.Match(filter, m.writes[next].key) {
				next++
			}
			if slices.Contains(listed, revision) && next <= m.last() && !slices.Contains(listed, next) {
				m.t.Fatalf("the log is %v, so it hides revision %d, but: %s", listed, next, hint)
			}
		}
	}
}

func (m *pastModel) checkStates() {
	b := m.open()
	start, atStart := b.Window.OldestRevision, m.live
	if start <= m.last() {
		atStart = m.writes[start].after
	}
	for _, filter := range pastFilters {
		for i, w := range m.writes {
			revision := uint64(i)
			survived := w.after[filter] != 0 && w.after[filter] == atStart[filter]
			switch known := m.answers(momentAt(revision), filter, w.after); {
			case !known && (revision >= start || survived):
				m.t.Fatalf("%s at %d is refused, although the window starts at %d with %v", filter, revision, start, atStart)
			case known && revision < start && revision > 0:
				m.seen[fmt.Sprint("proof, wildcard ", subject.HasWildcard(filter))]++
			}
			if revision == 0 {
				continue
			}
			before := m.before(revision)
			if known := m.answers(MomentBefore(revision), filter, before...); !known && w.first > start {
				m.t.Fatalf("%s before %d is refused, although the window starts at %d", filter, revision, start)
			}
		}
	}
}

// list returns a log, after checking that its gaps are in their places.
func (m *pastModel) list(filter string, o ChangeOptions, limit int) (listed []uint64, gaps []api.RevisionRange) {
	var reached uint64
	advance := func(r api.RevisionRange) {
		if r.From <= reached || r.To < r.From || r.To > m.last() {
			m.t.Fatalf("the log of %s has %v after %v and %v", filter, r, listed, gaps)
		}
		reached = r.To
	}
	o.OnGap = func(gap api.RevisionRange) {
		advance(gap)
		gaps = append(gaps, gap)
	}
	add := func(e *Entry) error {
		advance(api.RevisionRange{From: e.Revision(), To: e.Revision()})
		listed = append(listed, e.Revision())
		if e.Key() != m.writes[e.Revision()].key {
			return fmt.Errorf("revision %d has key %s", e.Revision(), e.Key())
		}
		return nil
	}
	if limit > 0 {
		m.check(m.LastChanges(m.ctx, m.open(), filter, o, limit, add))
	} else {
		m.check(m.Changes(m.ctx, m.open(), filter, o, add))
	}
	return listed, gaps
}

func (m *pastModel) checkLog(filter string, retained bool, from uint64, limit int) {
	listed, gaps := m.list(filter, ChangeOptions{Since: *momentAt(from), Retained: retained}, limit)
	if limit > 0 && len(listed) == limit {
		from = listed[0]
	}
	start := m.open().Window.OldestRevision
	for revision := uint64(1); revision <= m.last(); revision++ {
		inGap := slices.ContainsFunc(gaps, func(r api.RevisionRange) bool { return r.From <= revision && revision <= r.To })
		wanted := revision >= from && subject.Match(filter, m.writes[revision].key)
		if wanted && !inGap && !slices.Contains(listed, revision) || inGap && (revision < from || retained && revision > start) {
			m.t.Fatalf("revision %d in the log of %s from %d, limit %d, window from %d: %v with gaps %v", revision, filter, from, limit, start, listed, gaps)
		}
	}
	m.seen["gap"] += len(gaps)
}

// Every answer about the past agrees with the whole history, or says what is missing.
func TestKnownPastMatchesModel(t *testing.T) {
	for seed := range effort.Pick(2, 30) {
		engine, history := []string{"file", "memory", "rocksdb"}[seed%3], uint8(1+seed%2*2)
		t.Run(fmt.Sprintf("seed %d, %s, history %d", seed, engine, history), func(t *testing.T) {
			t.Parallel()
			m := &pastModel{retainedBucket: connectEmbedded(t), random: rand.New(rand.NewPCG(uint64(seed), 81)),
				writes: []pastWrite{{after: liveKeys{}}}, live: liveKeys{}, seen: map[string]int{}}
			cfg := jetstream.KeyValueConfig{Bucket: "B", History: history, Metadata: map[string]string{api.MetadataRetain: "1h", api.MetadataStorage: engine}}
			if engine == "memory" {
				cfg.Storage = jetstream.MemoryStorage
			}
			var err error
			m.store, err = m.JS.CreateKeyValue(m.ctx, cfg)
			m.check(err)
			m.commit([]string{"b.stable"}, kv.Put)
			for round := range 3 {
				m.commit([]string{"b.gone"}, kv.Delete)
				m.check(m.store.PurgeDeletes(m.ctx, jetstream.DeleteMarkersOlderThan(-1)))
				if round != 1 {
					m.resize(1)
					m.resize(1500)
				}
				m.commit([]string{"b.3"}, kv.Put)
				for range 8 {
					m.step()
				}
				m.checkStates()
				for _, filter := range pastFilters {
					m.checkLog(filter, false, 0, 0)
					for _, limit := range []int{0, 1, 4, 1000} {
						m.checkLog(filter, true, 0, limit)
						m.checkLog(filter, true, m.random.Uint64N(m.last()+2), limit)
					}
				}
			}
			for _, name := range []string{"first change of the window", "hint within the window", "proof, wildcard true", "gap"} {
				if m.seen[name] == 0 {
					t.Errorf("the history has no case of %q: %v", name, m.seen)
				}
			}
		})
	}
}

// A rollback into the middle of a transaction is refused. The command suggested instead depends on where the window starts.
func TestSplitHintFollowsTheWindow(t *testing.T) {
	t.Parallel()
	m := &pastModel{retainedBucket: startRetained(t, "file"), writes: []pastWrite{{}}, live: liveKeys{}, seen: map[string]int{}}
	keys := []string{"a.1", "a.2", "b.1"}
	expect := func(revision uint64, want string) {
		t.Helper()
		_, err := m.at(revision).PlanRollback(m.ctx, ">")
		split, ok := errors.AsType[*SplitError](err)
		if !ok {
			t.Fatalf("to %d: %v", revision, err)
		}
		if got := strings.Join(split.UndoCommand("B", ">"), " "); got != "cleat kv rollback B "+want {
			t.Errorf("to %d, with a window from %d: got %q, want %q", revision, m.open().Window.OldestRevision, got, want)
		}
	}
	m.commit(keys, kv.Put)
	m.commit(keys, kv.Put)
	expect(5, "--to 3")

	m.commit([]string{"gone"}, kv.Delete)
	m.check(m.store.PurgeDeletes(m.ctx, jetstream.DeleteMarkersOlderThan(-1))) // The window will start after this.
	m.resize(1)
	m.resize(100_000)
	m.commit(keys, kv.Put)
	expect(9, "--before 8")

	m.resize(int(m.open().Window.Bytes) - 1) // That drops the value which revision 8 has replaced.
	expect(9, "--before 8 --from-backup TARGET")
}

// An older value of a key outlives a later one that has a TTL, so it proves nothing about the time between them.
func TestExpiredRevisionDefeatsProof(t *testing.T) {
	t.Parallel()
	m := &pastModel{retainedBucket: connectEmbedded(t)}
	var err error
	m.store, err = m.JS.CreateKeyValue(m.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5, LimitMarkerTTL: time.Second,
		Metadata: map[string]string{api.MetadataRetain: "1h", api.MetadataRetainBytes: "1"}})
	m.check(err)
	m.put("k", "first")
	b := m.open()
	_, err = b.Commit(m.ctx, []natskv.Op{{Key: "k", Value: []byte("brief"), Header: map[string][]string{jetstream.MsgTTLHeader: {"1s"}}}, {Key: "other"}, {Key: "k"}})
	m.check(err)
	wait.True(t, "revision 2 to expire", func() bool { return m.open().Window.OldestRevision > 4 })
	for revision, known := range map[uint64]bool{1: true, 2: false, 3: false, 4: true} {
		if _, err := m.at(revision).Get(m.ctx, []string{"k"}); known != (err == nil) {
			t.Errorf("at %d: %v", revision, err)
		}
	}
}

// A value expires at its deadline, and its marker follows later.
func TestBeforeAnExpiryMarker(t *testing.T) {
	t.Parallel()
	m := &pastModel{retainedBucket: connectEmbedded(t)}
	cfg := jetstream.KeyValueConfig{Bucket: "B", LimitMarkerTTL: time.Hour, TTL: time.Second, Metadata: map[string]string{api.MetadataRetain: "1h"}}
	var err error
	m.store, err = m.JS.CreateKeyValue(m.ctx, cfg)
	m.check(err)
	m.put("k", "v")
	wait.True(t, "the marker", func() bool { return m.open().Info.State.LastSeq == 2 })
	found, err := Past{m.Client, "B", MomentBefore(2)}.Get(m.ctx, []string{"k"})
	if err != nil || string(found[0].Value()) != "v" {
		t.Errorf("got %v, %v", found, err)
	}
}
