package stream

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

const (
	delHeader   = header.Line + "KV-Operation: DEL\r\n\r\n"
	purgeHeader = header.Line + "KV-Operation: PURGE\r\nNats-Rollup: sub\r\n\r\n"
)

var (
	retainEngines = []string{"memory", "file", "rocksdb"}
	retainKeys    = []string{"k.a", "k.a.x", "k.a\x00", "k.b", "k.c.x", "k.d"}
)

// retainWorld applies commands to a bucket with a retention window, and to a twin without one. The twin is the model:
// its contents are recorded after every log entry, and reads of the past must reproduce them.
type retainWorld struct {
	t      testing.TB
	stores map[string]storage.Store
	kind   string
	opened int
	engine storage.Engine
	s      *Stream
	twin   *world
	config api.StreamConfig
	links  bool // see Configure.Links

	byRevision map[uint64]map[string]string // key: "revision=value"
	byTime     []pastState
	erased     map[string]uint64 // values of the key up to this revision were purged
}

type pastState struct {
	time int64
	keys map[string]string
}

func newRetainWorld(t testing.TB, kind string, config api.StreamConfig) *retainWorld {
	return openRetainWorld(t, kind, config, true)
}

func openRetainWorld(t testing.TB, kind string, config api.StreamConfig, links bool) *retainWorld {
	fs := vfs.NewMem()
	files, err := filelog.OpenStore(fs, "file")
	must(t, err)
	db, err := lsm.OpenStore(fs, "lsm", lsm.WithMemTable(1<<20), lsm.WithCache(4<<20))
	must(t, err)
	w := &retainWorld{t: t, twin: newWorld(t), config: config, links: links, erased: map[string]uint64{},
		stores:     map[string]storage.Store{"memory": memory.NewStore(), "file": files, "rocksdb": db},
		byRevision: map[uint64]map[string]string{0: {}}}
	t.Cleanup(func() {
		must(t, w.engine.Close())
		must(t, files.Close())
		must(t, db.Close())
	})
	w.twin.now = time.Hour
	w.open(kind)
	w.configure()
	return w
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func retainConfig(history int64, window string) api.StreamConfig {
	return api.StreamConfig{Name: "KV_B", MaxMsgsPerSubject: history, MaxMsgSize: -1, AllowRollup: true, AllowMsgTTL: true, Replicas: 3,
		AllowAtomicPublish: true, Metadata: map[string]string{api.MetadataRetain: window}}
}

func (w *retainWorld) open(kind string) {
	var err error
	w.kind = kind
	w.engine, err = w.stores[kind].Open(fmt.Sprint("e", w.opened), storage.Options{})
	must(w.t, err)
	w.s, err = Open(w.engine, replica.Entry{Index: 1, Term: 1})
	must(w.t, err)
}

func (w *retainWorld) restart() {
	if w.kind == "memory" {
		return
	}
	_, err := w.engine.Compact()
	must(w.t, err)
	must(w.t, w.engine.Checkpoint())
	must(w.t, w.engine.Close())
	w.open(w.kind)
}

// move replaces the replica by one that receives a snapshot of it.
func (w *retainWorld) move(kind string) {
	var snapshot bytes.Buffer
	_, err := w.s.WriteSnapshot(&snapshot)
	must(w.t, err)
	must(w.t, w.engine.Close())
	w.opened++
	w.open(kind)
	must(w.t, installSnapshot(w.s, &snapshot))
}

func (w *retainWorld) configure() {
	w.twin.revision++
	c := Configure{Config: w.config, Revision: w.twin.revision, Created: 1}
	w.twin.apply(EncodeConfigure(&c))
	c.Retains, c.Links = w.config.Retain() > 0, w.links
	w.applyRetained(EncodeConfigure(&c))
}

func (w *retainWorld) applyRetained(command []byte) {
	_, err := w.s.Apply(replica.Entry{Index: w.twin.index, Term: 1}, int64(w.twin.now), [][]byte{command})
	must(w.t, err)
}

func (w *retainWorld) apply(command []byte) {
	before := w.twin.engine.State().LastSeq
	if r := w.twin.apply(command)[0]; r.Err != nil {
		w.t.Fatal(r.Err)
	}
	w.applyRetained(command)
	st := w.twin.engine.State()
	if got := w.engine.State(); got != st {
		w.t.Fatalf("retention changed the state from %+v to %+v", st, got)
	}
	keys := map[string]string{}
	for _, key := range retainKeys {
		if m, ok := w.twin.s.newest(key); ok && !header.IsMarker(m.Header) {
			keys[key] = fmt.Sprintf("%d=%s", m.Seq, m.Data)
		}
	}
	if st.LastSeq > before {
		w.byRevision[st.LastSeq] = keys
	}
	probe := int64(w.twin.now + time.Microsecond)               // after the last message of a transaction
	if due, ok := w.twin.s.NextDeadline(); !ok || due > probe { // Otherwise the twin has a value that has expired.
		w.byTime = append(w.byTime, pastState{probe, keys})
	}
	w.twin.now += time.Millisecond
}

func (w *retainWorld) put(key, header, value string) {
	w.apply(AppendPublish(nil, key, []byte(header), []byte(value)))
}

// wait lets time pass, and expires messages at their deadlines as a leader does.
func (w *retainWorld) wait(d time.Duration) {
	end := w.twin.now + d
	for {
		at, ok := w.s.NextDeadline()
		if !ok || at > int64(end) {
			w.twin.now = max(w.twin.now, end)
			return
		}
		w.twin.now = max(w.twin.now, time.Duration(at))
		w.apply(EncodeExpire())
	}
}

func (w *retainWorld) step(rng *rand.Rand) {
	key, value := retainKeys[rng.IntN(len(retainKeys))], fmt.Sprint("v", w.twin.index)
	last := w.twin.engine.State().LastSeq
	switch n := rng.IntN(100); {
	case n < 45:
		w.put(key, "", value)
	case n < 55:
		w.put(key, header.Line+"Nats-TTL: 2s\r\n\r\n", value)
	case n < 67:
		w.put(key, delHeader, "")
	case n < 70:
		w.put(key, purgeHeader, "")
		w.erased[key] = last
	case n < 77:
		batch := []byte{byte(KindBatch)}
		for _, i := range rng.Perm(len(retainKeys))[:3] {
			member := appendMessage(nil, retainKeys[i], nil, []byte(value))
			batch = append(append(batch, byte(len(member))), member...)
		}
		w.apply(batch)
	case n < 85: // kv compact
		if m, ok := w.twin.s.newest(key); ok && header.IsMarker(m.Header) {
			w.apply(EncodePurge(&Purge{Filter: key, Keep: rng.Uint64N(2)}))
		}
	case n < 86:
		w.apply(EncodePurge(&Purge{Filter: "k.*.x", Most: 100}))
		w.erased["k.a.x"], w.erased["k.c.x"] = last, last
	case n < 87 && w.twin.index > 60: // The format rises, or the history changes.
		if !w.links {
			w.links = true
		} else {
			w.config.MaxMsgsPerSubject = 4 - w.config.MaxMsgsPerSubject
		}
		w.configure()
	case n < 94:
		w.wait(time.Duration(rng.IntN(1500)) * time.Millisecond)
	case n < 97:
		w.restart()
	default:
		w.move(retainEngines[rng.IntN(len(retainEngines))])
	}
	w.wait(time.Duration(rng.IntN(20)) * time.Millisecond)
}

// compare reads the bucket at a moment in pages of two keys, and compares it with the model.
func (w *retainWorld) compare(a *changelog.Archive, at changelog.Moment, want map[string]string) {
	w.t.Helper()
	got := map[string]string{}
	for page := a.Keys("k.>", "", 2); len(page) > 0; page = a.Keys("k.>", page[len(page)-1], 2) {
		for _, key := range page {
			if rec, ok := a.Get(key, at); ok && rec.Is(changelog.Erased) {
				got[key] = fmt.Sprintf("%d erased%s", rec.Seq, rec.Data)
			} else if ok && !header.IsMarker(rec.Header) {
				got[key] = fmt.Sprintf("%d=%s", rec.Seq, rec.Data)
			}
		}
	}
	must(w.t, a.Err())
	for _, key := range retainKeys {
		value := want[key]
		var seq uint64
		if _, err := fmt.Sscanf(value, "%d=", &seq); err == nil && seq <= w.erased[key] {
			value = fmt.Sprint(seq, " erased")
		}
		if got[key] != value {
			w.t.Fatalf("on %s, key %q at %+v is %q, want %q", w.kind, key, at, got[key], value)
		}
	}
}

// check compares every moment that the archive covers. It must cover the whole window unless it has a size bound.
func (w *retainWorld) check() (refused int) {
	w.t.Helper()
	a := changelog.OpenArchive(w.engine)
	w.checkResume(a)
	for seq := range w.engine.State().LastSeq + 1 {
		if at := (changelog.Moment{Seq: seq}); w.byRevision[seq] != nil && a.Covers(at) {
			w.compare(a, at, w.byRevision[seq])
		}
	}
	start := int64(w.twin.now - w.config.Retain())
	for _, past := range w.byTime {
		switch at := a.MomentAt(past.time); {
		case a.Covers(at):
			w.compare(a, at, past.keys)
		case past.time >= start && w.config.Metadata[api.MetadataRetainBytes] == "":
			w.t.Fatalf("%+v is inside the window, but the archive is %+v", at, a.Window)
		default:
			refused++
		}
	}
	return refused
}

// checkResume checks that a watcher which resumes at the start of the window misses only purged values, and that the
// count for each key agrees.
func (w *retainWorld) checkResume(a *changelog.Archive) {
	w.t.Helper()
	received, perKey := map[uint64]bool{}, map[string]uint64{}
	for m, _ := a.Next(nil, a.Resume); m.Seq != 0; m, _ = a.Next(nil, m.Seq+1) {
		received[m.Seq] = true
		perKey[m.Subject]++
	}
	for _, key := range retainKeys {
		if n, _, _ := a.Count([]string{key}, a.Resume); n != perKey[key] {
			w.t.Fatalf("%d changes of %q are counted, but %d delivered", n, key, perKey[key])
		}
	}
	for _, keys := range w.byRevision {
		for key, value := range keys {
			var seq uint64
			if _, err := fmt.Sscanf(value, "%d=", &seq); err != nil || seq >= a.Resume && received[seq] != (seq > w.erased[key]) {
				w.t.Fatalf("revision %d of %q is delivered: %v, but the key was purged up to %d", seq, key, received[seq], w.erased[key])
			}
		}
	}
}

func TestRetainedHistoryMatchesModel(t *testing.T) {
	for seed := range uint64(12) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 33))
			config := retainConfig(1+2*int64(seed%2), []string{"1h", "3s", "1h"}[seed/4])
			if seed%4 >= 2 {
				config.SubjectDeleteMarkerTTL = time.Second
			}
			if seed >= 8 {
				config.Metadata[api.MetadataRetainBytes], config.MaxAge, config.MaxMsgs = "6000", 4*time.Second, 9
			}
			w := openRetainWorld(t, retainEngines[seed%3], config, seed%5 != 0)
			refused := 0
			for i := 1; i <= 150; i++ {
				w.step(rng)
				if i%50 == 0 {
					refused += w.check()
				}
			}
			if trims := seed >= 4; trims != (refused > 0) {
				t.Errorf("%d moments were refused", refused)
			}

			// Turning retention off leaves nothing behind.
			w.config.Metadata = nil
			w.configure()
			w.engine.AuxRange("retain/", func(key string, _ []byte) bool {
				t.Errorf("record %q is left", key)
				return false
			})
			if got, want := w.s.StoredBytes(), w.engine.State().Bytes; got != want {
				t.Errorf("%d bytes are counted, want %d", got, want)
			}
		})
	}
}

func TestRetainedBytesEndWithTheWindow(t *testing.T) {
	w := newRetainWorld(t, "file", retainConfig(1, "1m"))
	large := strings.Repeat("x", 1<<20)
	for range 3 {
		w.put("k.a", "", large)
	}
	w.restart()
	if retained := w.s.StoredBytes() - w.engine.State().Bytes; retained < 2<<20 || retained > 2<<20+1000 {
		t.Fatalf("%d bytes are counted for two retained values", retained)
	}
	w.check()
	w.wait(time.Minute + 2*time.Second)
	if _, due := w.s.NextDeadline(); due || w.s.StoredBytes() != w.engine.State().Bytes {
		t.Fatalf("%d bytes are stored after the window", w.s.StoredBytes())
	}
	a := changelog.OpenArchive(w.engine)
	if a.Covers(changelog.Moment{Seq: 2}) || !a.Covers(changelog.Moment{Seq: 3}) {
		t.Fatalf("the window is %+v, want it to start at revision 3", a.Window)
	}
}

func TestWindowOpenedByAFastClock(t *testing.T) {
	w := newRetainWorld(t, "memory", retainConfig(1, "1h"))
	w.twin.now -= 20 * time.Minute // The clock is corrected.
	for _, value := range []string{"1", "2", "3"} {
		w.put("k.a", "", value)
	}
	if a := changelog.OpenArchive(w.engine); a.Resume != 1 || !a.Covers(changelog.Moment{Seq: 1}) {
		t.Fatalf("the window is %+v, want it to have every revision", a.Window)
	}
}

func TestPurgeLeavesNoRetainedValue(t *testing.T) {
	for _, purge := range [][]byte{
		AppendPublish(nil, "k.a", []byte(purgeHeader), nil),
		AppendPublish(nil, "k.*", []byte(purgeHeader), nil),
		EncodePurge(&Purge{Filter: "k.a"}),
		EncodePurge(&Purge{}),
	} {
		w := newRetainWorld(t, "memory", retainConfig(2, "1h"))
		for range 5 {
			w.put("k.a", "", "secret")
		}
		w.apply(purge)
		var snapshot bytes.Buffer
		_, err := w.s.WriteSnapshot(&snapshot)
		must(t, err)
		if bytes.Contains(snapshot.Bytes(), []byte("secret")) {
			t.Errorf("the value is still stored after %q", purge)
		}
	}
}

// Without a purge, the archive and the engine have every revision.
func TestArchiveHasEveryChange(t *testing.T) {
	for _, kind := range retainEngines {
		w := newRetainWorld(t, kind, retainConfig(1, "1h"))
		var want []uint64
		for i := range uint64(30) {
			key := retainKeys[i%4]
			w.put(key, []string{"", "", delHeader}[i%3], "")
			if key == "k.b" {
				want = append(want, i+1)
			}
			if i%3 == 2 {
				w.apply(EncodePurge(&Purge{Filter: key}))
			}
		}
		w.put("k.d", "", "old")
		w.put("k.d", header.Line+"Nats-TTL: 1s\r\n\r\n", "expires")
		w.wait(2 * time.Second)
		want = append(want, 31, 32)

		a, filters := changelog.OpenArchive(w.engine), []string{"k.b", "k.d"}
		var got []uint64
		for m, _ := a.Next(filters, 1); m.Seq != 0; m, _ = a.Next(filters, m.Seq+1) {
			got = append(got, m.Seq)
		}
		n, first, _ := a.Count(filters, 5)
		if all, _, _ := a.Count(nil, 1); !slices.Equal(got, want) || n != uint64(len(want)-1) || first != want[1] || all != 32 {
			t.Errorf("%s: changes %v, %d from %d, %d in all; want %v", kind, got, n, first, all, want)
		}
	}
}

// The end of a lease is a delete, also if its marker rolls the key up and then expires.
func TestEndOfLeaseWithdrawsNothing(t *testing.T) {
	for _, history := range []int64{1, 5} {
		config := retainConfig(history, "1h")
		config.SubjectDeleteMarkerTTL = time.Second
		w, id := newRetainWorld(t, "memory", config), api.LeaseID(1, time.Minute)
		log := w.s.OpenChangeLog(changelog.NewBudget(1 << 20))
		w.put("k.a", "", "permanent")
		w.apply(EncodeLeases(KindLeaseGrant, id))
		w.put("k.a", header.Line+api.HeaderLease+": "+id+"\r\n\r\n", "leased")
		w.apply(EncodeLeases(KindLeaseRevoke, id))
		for _, wait := range []time.Duration{0, 2 * time.Second} {
			w.wait(wait)
			for seq := uint64(1); seq <= 3; seq++ {
				recent, _ := log.Next(&changelog.Selector{Since: 4}, seq)
				retained, _ := changelog.OpenArchive(w.engine).Next(nil, seq)
				if recent.Seq != seq || retained.Seq != seq {
					t.Errorf("history %d, after %v: a resume at %d starts at %d in the log and %d in the archive", history, wait, seq, recent.Seq, retained.Seq)
				}
			}
		}
		if n := w.engine.State().Msgs; n != 0 {
			t.Errorf("history %d: %d messages are left", history, n)
		}
	}
}

// Expiry hides nothing from a watcher that resumes in the log in memory, with or without a marker.
func TestExpiryWithdrawsNothingFromTheWindow(t *testing.T) {
	for _, c := range []struct {
		history int64
		marker  time.Duration
		changes uint64
	}{{1, 0, 2}, {1, time.Second, 3}, {5, time.Second, 3}} {
		config := retainConfig(c.history, "1h")
		config.SubjectDeleteMarkerTTL = c.marker
		w := newRetainWorld(t, "memory", config)
		log := w.s.OpenChangeLog(changelog.NewBudget(1 << 20))
		w.put("k.a", "", "permanent")
		w.put("k.a", header.Line+"Nats-TTL: 1s\r\n\r\n", "expires")
		w.wait(3 * time.Second)
		for range 1100 { // Count now follows the key's chain instead of scanning.
			w.put("k.b", "", "")
		}
		selector := &changelog.Selector{Filters: []string{"k.a"}, Since: 1 << 20}
		if n, first, _ := log.Count(w.engine, selector, 1); n != c.changes || first != 1 {
			t.Errorf("%+v: %d changes from revision %d", c, n, first)
		}
		w.put("k.a", purgeHeader, "")
		if m, _ := log.Next(selector, 1); m.Seq < 3 {
			t.Errorf("%+v: the purge left revision %d", c, m.Seq)
		}
	}
}

// A key with many revisions is read through its links, and its purge takes effect immediately but spans log entries.
func TestPurgeOfLongHistory(t *testing.T) {
	const revisions = 9000
	for _, purge := range [][]byte{AppendPublish(nil, "k.a", []byte(purgeHeader), nil), EncodePurge(&Purge{Filter: "k.*"})} {
		w := newRetainWorld(t, "file", retainConfig(1, "1h"))
		apply := func(commands ...[]byte) {
			w.twin.index++
			_, err := w.s.Apply(replica.Entry{Index: w.twin.index, Term: 1}, int64(w.twin.now), commands)
			must(t, err)
		}
		apply(slices.Repeat([][]byte{AppendPublish(nil, "k.a", nil, []byte("secret"))}, revisions)...)
		expect := func(value string) {
			t.Helper()
			a := changelog.OpenArchive(w.engine)
			for seq := uint64(1); seq < revisions; seq += 97 {
				if rec, _ := a.Get("k.a", changelog.Moment{Seq: seq}); rec.Seq != seq || string(rec.Data) != value {
					t.Fatalf("at revision %d, the key is %d=%q, want %q", seq, rec.Seq, rec.Data, value)
				}
			}
		}
		expect("secret")
		apply(purge, AppendPublish(nil, "k.a", nil, []byte("later")), AppendPublish(nil, "k.a", nil, nil))
		entries := 1
		for ; changelog.OpenArchive(w.engine).Erasing(); entries++ {
			if at, _ := w.s.NextDeadline(); at > int64(w.twin.now) {
				t.Fatal("no log entry is due to continue the purge")
			}
			w.restart()
			expect("")
			apply(EncodeExpire())
		}
		expect("")
		var snapshot bytes.Buffer
		_, err := w.s.WriteSnapshot(&snapshot)
		must(t, err)
		if entries != 3 || bytes.Contains(snapshot.Bytes(), []byte("secret")) || !bytes.Contains(snapshot.Bytes(), []byte("later")) {
			t.Errorf("after %d log entries, the purged values are stored or the later one is not", entries)
		}
		w.twin.now += 2 * time.Hour
		apply(EncodeExpire())
		apply(EncodeExpire())
		if w.s.StoredBytes() != w.engine.State().Bytes {
			t.Errorf("%d bytes are counted after the window", w.s.StoredBytes()-w.engine.State().Bytes)
		}
	}
}
