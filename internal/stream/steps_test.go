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
	if must(w.t, err); w.meter.visits >= largeKeys {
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
	if w.configure(); w.meter.visits > 0 {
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
	if w.apply(put); size() != each*(4000-stepRemovals-writeStepRemovals) {
		t.Errorf("%d records are left after an update and a put", size()/each)
	}
	before := size()
	if w.apply(AppendPublish(nil, "k.0", nil, make([]byte, 1000*each)), put); size() > before {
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
	for p, left := range map[Purge]uint64{{Keep: 7}: 7, {Filter: "k.*", Keep: 7}: 7, {Filter: "k.*", Seq: 11, Most: 250}: largeKeys - 10} {
		w := newLargeWorld(t, 1, "")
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
		if must(t, err); !slices.Equal(keys, []string{"k.fresh"}) || more != (w.s.ExpiryBacklog() != nil) {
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
	if w.configure(`{"name":"KV_B","metadata":{"cleat.resume":"strict"}}`); !w.s.NeedsTracking() {
		t.Fatal("a configuration of an older format started the tracking")
	}
	w.apply(AppendPublish(nil, "a.1", nil, nil), []byte{byte(KindTrackVanished)})
	if w.restart(); w.s.NeedsTracking() || w.s.vanished.Load().Highest(nil) != 1 {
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
	if must(t, err); !listed {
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
	if w.configure(); w.State().Subjects != 2 || w.State().Msgs != 2 {
		t.Errorf("want one revision of both keys, got %+v", w.State())
	}
}
