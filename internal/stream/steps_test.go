package stream

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/invariant"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// largeWorld is a bucket whose engine counts the keys and messages that each log entry visits.
type largeWorld struct {
	storage.Engine
	t      *testing.T
	s      *Stream
	now    time.Duration
	config api.StreamConfig
	meter  meter
}

type meteredTx struct {
	storage.Tx
	meter *meter
}

func (w *largeWorld) Begin() storage.Tx {
	tx := w.Engine.Begin()
	w.meter = meter{Reader: tx}
	return meteredTx{tx, &w.meter}
}

func (t meteredTx) Load(seq uint64) (storage.Message, error) { return t.meter.Load(seq) }

func (t meteredTx) Remove(seq uint64) (bool, error) {
	t.meter.visit(1)
	return t.Tx.Remove(seq)
}

func (t meteredTx) Subjects(filters []string, after string, fn func(string, storage.SubjectState) bool) {
	t.meter.Subjects(filters, after, fn)
}

const largeKeys = 10_000

// newLargeWorld returns a bucket in which each of largeKeys keys has a full history.
func newLargeWorld(t *testing.T, history int64, block string) *largeWorld {
	w := &largeWorld{Engine: memory.New(), t: t, now: time.Hour}
	w.config = api.StreamConfig{Name: "KV_B", MaxMsgsPerSubject: history, MaxMsgSize: -1, AllowMsgTTL: true}
	w.open()
	w.configure()
	var puts [][]byte
	for i := range largeKeys * history {
		puts = append(puts, AppendPublish(nil, fmt.Sprint("k.", i%largeKeys), []byte(block), nil))
	}
	for entry := range slices.Chunk(puts, 1000) {
		w.apply(entry...)
	}
	return w
}

func (w *largeWorld) open() {
	var err error
	w.s, err = Open(w, replica.Entry{Index: 1, Term: 1})
	must(w.t, err)
}

// apply fails the test if the entry visits as many records as there are keys.
func (w *largeWorld) apply(commands ...[]byte) *Result {
	w.t.Helper()
	results, err := w.s.Apply(replica.Entry{Index: w.Applied().Index + 1, Term: 1}, int64(w.now), commands)
	must(w.t, err)
	if w.meter.visits >= largeKeys {
		w.t.Fatalf("one log entry visited %d records", w.meter.visits)
	}
	return results[0].(*Result)
}

func (w *largeWorld) configure() {
	w.t.Helper()
	w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: w.s.ConfigRevision() + 1, Stepwise: true, Retains: true, Links: true}))
}

func TestLowerHistoryTakesSteps(t *testing.T) {
	w := newLargeWorld(t, 3, "")
	w.config.Description = "an update that leaves the history alone"
	w.configure()
	if w.meter.visits > 0 {
		t.Errorf("an unrelated update visited %d records", w.meter.visits)
	}
	w.config.MaxMsgsPerSubject = 1
	for w.configure(); w.apply(EncodeExpireSome(999)).Purged == 999; {
		w.open()
		if _, due := w.s.NextDeadline(); !due {
			t.Fatal("a restart forgot the remaining keys")
		}
	}
	if _, due := w.s.NextDeadline(); due || w.State().Msgs != largeKeys || w.State().FirstSeq != 2*largeKeys+1 {
		t.Errorf("more is due: %v; %v", due, w.s)
	}
}

func TestShorterWindowTakesSteps(t *testing.T) {
	w := newLargeWorld(t, 1, "")
	w.config.Metadata = map[string]string{api.MetadataRetain: "1h"}
	w.configure()
	put := AppendPublish(nil, "k.0", nil, nil)
	w.apply(slices.Repeat([][]byte{put}, 4000)...)
	size := func() uint64 { return w.s.window.Load().Bytes }
	each := size() / 4000
	w.now += time.Minute
	w.config.Metadata[api.MetadataRetainBytes] = "1000"
	w.configure()
	w.apply(put)
	if size() != each*(4000-stepRemovals-writeStepRemovals) {
		t.Errorf("%d records are left after an update and a put", size()/each)
	}
	before := size()
	w.apply(AppendPublish(nil, "k.0", nil, make([]byte, 1000*each)), put)
	if size() > before {
		t.Errorf("a large value grew the window from %d to %d bytes", before, size())
	}
	for w.now += time.Minute; w.s.WindowDue(int64(w.now)); {
		w.apply(EncodeExpireSome(1))
	}
	if size() > 1000 {
		t.Errorf("%d bytes are left", size())
	}
}

func TestLargePurgesTakeSteps(t *testing.T) {
	for p, left := range map[Purge]uint64{
		{Keep: 7}: 7, {Filter: "k.*", Keep: 7}: 7, {Filter: "k.*", Keep: 9000}: 9000, {Keep: 2 * largeKeys}: largeKeys,
		{Filter: "*.x", Keep: 1}: largeKeys, {Filter: "k.*", Seq: 11, Most: 250}: largeKeys - 10,
	} {
		w := newLargeWorld(t, 1, "")
		if p.Keep > 0 {
			seq, err := w.s.KeepBound(p.Filter, p.Keep)
			must(t, err)
			p = Purge{Filter: p.Filter, Seq: seq, Most: 250}
		}
		for rest := &p; rest != nil; {
			rest = w.apply(EncodePurge(rest)).Rest
		}
		if st := w.State(); st.Msgs != left || st.FirstSeq != largeKeys-left+1 {
			t.Errorf("%+v left %v", p, w.s)
		}
	}
}

func TestPermanentKeysAreNotSearchedAgain(t *testing.T) {
	w := newLargeWorld(t, 0, "")
	w.config.MaxAge = time.Hour
	w.configure()
	for i := range 50 {
		w.apply(AppendPublish(nil, fmt.Sprint("k.", i), []byte(header.Line+"Nats-TTL: never\r\n\r\n"), nil))
	}
	if w.meter.visits > 2 {
		t.Errorf("a put visited %d records", w.meter.visits)
	}
}

func TestRangeSkipsExpiryBacklog(t *testing.T) {
	w := newLargeWorld(t, 1, "")
	w.now += time.Minute
	w.config.MaxAge = time.Second
	w.configure()
	w.apply(AppendPublish(nil, "k.fresh", nil, nil))
	for more := true; more; {
		more = w.apply(EncodeExpireSome(3000)).Purged == 3000
		var keys []string
		_, _, err := w.s.Range(KeyRange{ExaminedMax: 2 * largeKeys}, func(m *storage.Message) bool {
			keys = append(keys, m.Subject)
			return true
		})
		must(t, err)
		if !slices.Equal(keys, []string{"k.fresh"}) || more != (w.s.ExpiryBacklog() != nil) {
			t.Fatalf("%d keys are listed in %v", len(keys), w.s)
		}
	}
}

func TestLongViewViolatesInvariant(t *testing.T) {
	w := newLargeWorld(t, 4, "")
	defer func() {
		if p := recover(); (p != nil) != invariant.Enabled {
			t.Errorf("panic: %v", p)
		}
	}()
	must(t, w.s.View(func(r storage.Reader) { r.Count([]string{"*.x"}, 2, false) }))
}

func TestOlderStrictBucketStartsTracking(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"name":"KV_B","metadata":{"cleat.resume":"strict"}}`)
	if !w.s.NeedsTracking() {
		t.Fatal("a configuration of an older format started the tracking")
	}
	w.apply(AppendPublish(nil, "a.1", nil, nil), []byte{byte(KindTrackVanished)})
	w.restart()
	if w.s.NeedsTracking() || w.s.vanished.Load().Highest(nil) != 1 {
		t.Errorf("vanished: %v", w.s.vanished.Load())
	}
}

func TestBacklogHidesNoKeyAfterClockCorrection(t *testing.T) {
	w := newLargeWorld(t, 0, "")
	w.config.MaxAge = time.Minute
	w.configure()
	put := AppendPublish(nil, "k.0", nil, nil)
	w.apply(put)
	w.now += time.Hour // A leader with a fast clock stores nothing, so its successor's log time is earlier.
	w.apply(EncodeExpireSome(1))
	w.now -= time.Hour
	w.apply(put)
	listed := false
	_, _, err := w.s.Range(KeyRange{ExaminedMax: 10}, func(*storage.Message) bool {
		listed = true
		return true
	})
	must(t, err)
	if !listed {
		t.Error("a key that has not expired is missing")
	}
}

func TestTotalLimitIgnoresUntrimmedHistory(t *testing.T) {
	w := newLargeWorld(t, 0, "")
	w.apply(AppendPublish(nil, "k.quiet", nil, nil))
	w.apply(slices.Repeat([][]byte{AppendPublish(nil, "k.busy", nil, nil)}, 2*stepRemovals)...)
	w.config.MaxMsgsPerSubject = 1
	w.configure()
	w.config.Discard, w.config.MaxMsgs = api.DiscardOld, 10
	w.configure()
	w.apply(AppendPublish(nil, "k.busy", nil, nil))
	w.drain()
	if w.State().Subjects != 2 || w.State().Msgs != 2 {
		t.Errorf("want one revision of both keys, got %+v", w.State())
	}
}

func (w *largeWorld) drain() {
	w.t.Helper()
	for more := true; more; w.open() {
		more = w.apply(EncodeExpireSome(999)).Purged == 999
	}
}

// checkKeys compares the keys that a range, a subject listing and a multi-key get return.
func (w *largeWorld) checkKeys(want ...string) {
	w.t.Helper()
	var keys []string
	_, _, err := w.s.Range(KeyRange{ExaminedMax: 2 * largeKeys}, func(m *storage.Message) bool {
		keys = append(keys, m.Subject)
		return true
	})
	must(w.t, err)
	if !slices.Equal(keys, want) {
		w.t.Errorf("a range has %d keys, want %v", len(keys), want)
	}
	for i, key := range want {
		state, total, err := w.s.Describe(Details{SubjectsFilter: "k.*", Offset: i, Limit: 1})
		must(w.t, err)
		if total != len(want) || len(state.Subjects) != 1 || state.Subjects[key] != 1 {
			w.t.Errorf("page %d of %d is %v, want one revision of %s", i, total, state.Subjects, key)
		}
	}
	held, seqs, _, err := w.s.MultiLast([]string{"k.*"}, 0, len(want))
	must(w.t, err)
	held.Release()
	if len(seqs) != len(want) {
		w.t.Errorf("a multi-key get found %v, want %v", seqs, want)
	}
}

func TestLongerTTLRevivesNoKey(t *testing.T) {
	for _, ttls := range [][]time.Duration{{0}, {time.Hour}, {time.Hour, 0, 2 * time.Hour}} {
		w := newLargeWorld(t, 1, "")
		w.apply(AppendPublish(nil, "k.kept", []byte(header.Line+"Nats-TTL: never\r\n\r\n"), nil))
		w.config.MaxAge = time.Minute
		w.configure()
		w.now += 2 * time.Minute
		w.apply(AppendPublish(nil, "k.young", nil, nil), EncodeExpireSome(1))
		for _, w.config.MaxAge = range ttls {
			w.configure()
			w.checkKeys("k.kept", "k.young")
		}
		w.open()
		if w.s.OriginState().KeptFrom != 0 {
			t.Error("mirrors are told that no key is omitted")
		}
		w.now += 2 * time.Minute // beyond the former TTL of k.young
		w.drain()
		w.checkKeys("k.kept", "k.young")
		if at, due := w.s.NextDeadline(); w.State().Msgs != 2 || due != (w.config.MaxAge > 0) || due && at <= int64(w.now) {
			t.Errorf("TTLs %v left %v, due at %d", ttls, w.s, at)
		}
	}
}

func TestLongerTTLOfOlderFormatKeepsKeys(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"max_age":1000000000}`)
	w.apply(AppendPublish(nil, "a.1", nil, nil))
	w.now += time.Minute
	w.configure(`{}`)
	if w.apply(EncodeExpire())[0].Purged != 0 {
		t.Error("a released log replays differently")
	}
}

func TestListingSkipsExpiredHistory(t *testing.T) {
	w := newLargeWorld(t, 2, "")
	w.config.MaxAge, w.config.AllowMsgTTL = time.Minute, false
	w.configure()
	w.now += time.Hour
	w.apply(AppendPublish(nil, "k.7", nil, nil), EncodeExpireSome(1))
	w.checkKeys("k.7")
}

func TestLowerTotalsTakeSteps(t *testing.T) {
	for _, history := range []int64{1, 2} {
		w := newLargeWorld(t, 2, "")
		w.config.MaxMsgsPerSubject, w.config.MaxMsgs = history, 10
		w.configure()
		w.apply(AppendPublish(nil, "k.during", nil, nil))
		w.drain()
		w.apply(AppendPublish(nil, "k.after", nil, nil))
		if _, due := w.s.NextDeadline(); due || w.State().Msgs != 10 || w.State().FirstSeq != 2*largeKeys-7 {
			t.Errorf("history %d: more is due: %v; %v", history, due, w.s)
		}
	}
}

func TestUpgradedBucketTakesSteps(t *testing.T) {
	w := newLargeWorld(t, 1, "")
	w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: 2}))
	if !w.s.NeedsTracking() {
		t.Fatal("a large bucket stays in the older format")
	}
	w.apply([]byte{byte(KindTrackVanished)})
	w.open()
	if w.s.NeedsTracking() {
		t.Error("the command is still needed")
	}
	w.apply(EncodePurge(&Purge{Filter: "k.*", Seq: 11, Most: 250}))
}

func (t meteredTx) Count(filters []string, from uint64, lastOnly bool) uint64 {
	return t.meter.Count(filters, from, lastOnly)
}

func TestDurableStartsWithoutSearch(t *testing.T) {
	w := newLargeWorld(t, 2, "")
	const create = `{"lazy":true,"config":{"name":"d","deliver_policy":"last_per_subject","filter_subject":"k.*"}}`
	w.apply(append([]byte{byte(KindConsumer)}, create...))
	if e, _ := w.s.Consumers().Get("d"); e.Start.Seq != 1 || e.Start.Snap != 2*largeKeys {
		t.Errorf("start: %+v", e.Start)
	}
}

func TestRetainedKeysAreListedOnce(t *testing.T) {
	for _, kind := range retainEngines {
		w := newRetainWorld(t, kind, retainConfig(2, "1h"))
		for i, key := range retainKeys {
			for range 1 + 8*i { // Some are passed with a seek.
				w.apply(AppendPublish(nil, key, nil, nil))
			}
		}
		w.apply(EncodePurge(&Purge{}))
		want := slices.Sorted(slices.Values(retainKeys))
		if got := changelog.OpenArchive(w.engine).Keys("k.>", "", len(want)); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", kind, got, want)
		}
	}
}
