package stream

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

const expiringHeader = header.Line + "Nats-TTL: 10\r\n\r\n"

func withUndoBudget(bytes int64, command []byte) []byte {
	return (&Proposal{Encoded: command}).WithUndoBudget(bytes).Encoded
}

func TestUndoBudgetDropsOnlyTheValuesThatDoNotFit(t *testing.T) {
	for _, engine := range retainEngines {
		t.Run(engine, func(t *testing.T) {
			w := newRetainWorld(t, engine, retainConfig(1, "24h"))
			large := strings.Repeat("ü", 500)
			w.put("k.a", expiringHeader, large)
			w.put("k.b", expiringHeader, large)
			w.put("k.d", expiringHeader, "small")
			w.twin.now += time.Minute
			w.apply(withUndoBudget(1500, EncodeExpire()))
			w.restart()
			past := func(key string) *changelog.Record {
				rec, _ := changelog.OpenArchive(w.engine).Get(key, changelog.Moment{Seq: 3})
				return &rec
			}
			if string(past("k.a").Data) != large || string(past("k.d").Data) != "small" {
				t.Error("a value that fits was dropped")
			}
			if rec := past("k.b"); !rec.Is(changelog.Erased) || rec.Purged() || len(rec.Data) > 0 || string(rec.Header) != expiringHeader {
				t.Errorf("the value that does not fit: %+v", rec)
			}
			events, err := w.s.BucketEvents()
			must(t, err)
			if len(events) != 1 || events[0].Operation != api.EventUndoLoss {
				t.Errorf("events: %+v", events)
			}
			if now := w.twin.now; w.s.WindowInfo(int64(now)).UndoLost.IsZero() || !w.s.WindowInfo(int64(now+time.Hour)).UndoLost.IsZero() {
				t.Error("the loss is not reported for one hour")
			}
			w.put("k.b", purgeHeader, "")
			if rec := past("k.b"); !rec.Purged() {
				t.Errorf("a purge left %+v", rec)
			}
		})
	}
}

func TestWindowDoesNotGrowWithoutBudget(t *testing.T) {
	w := newRetainWorld(t, "memory", retainConfig(1, "24h"))
	for range 21 {
		w.put("k.a", "", strings.Repeat("v", 100<<10))
	}
	for i := range 1000 {
		w.put(fmt.Sprint("small.", i), expiringHeader, "v")
	}
	before := w.s.window.Load().Bytes
	w.twin.now += time.Minute
	w.apply(withUndoBudget(0, EncodeExpire()))
	if after := w.s.window.Load(); after.Bytes > before || after.Bytes < before*9/10 || after.Lost == 0 {
		t.Errorf("the window had %d bytes, and is now %+v", before, after)
	}
}

func TestGivingUpLargeValuesKeepsOlderUndoData(t *testing.T) {
	w := newRetainWorld(t, "memory", retainConfig(1, "24h"))
	large := strings.Repeat("v", 100<<10)
	for range 21 {
		w.put("k.a", "", large)
	}
	w.put("k.b", expiringHeader, large)
	w.twin.now += time.Minute
	w.apply(withUndoBudget(0, EncodeExpire()))
	oldest, _ := changelog.OpenArchive(w.engine).Get("k.a", changelog.Moment{Seq: 1})
	if after := w.s.window.Load(); string(oldest.Data) != large || after.Bytes < 20*100<<10 || after.Lost == 0 {
		t.Errorf("the oldest value has %d bytes, and the window is %+v", len(oldest.Data), after)
	}
}

func TestCopiesPredictsWhatCommandsRetain(t *testing.T) {
	const size = 100 << 10
	lease := api.LeaseID(1, time.Minute)
	for name, command := range map[string][]byte{
		"delete":       AppendPublish(nil, "k.a", []byte(delHeader), nil),
		"small put":    AppendPublish(nil, "k.a", nil, []byte("v")),
		"new key":      AppendPublish(nil, "k.new", nil, []byte("v")),
		"purge marker": AppendPublish(nil, "k.a", []byte(purgeHeader), nil),
		"stream purge": EncodePurge(&Purge{Filter: "k.>"}),
		"filter":       EncodeDeleteKeys(&Purge{Filter: "k.>", Most: 10}, []byte(delHeader)),
		"transaction":  EncodeTxn(nil, [][]byte{AppendMember(AppendMember(nil, "k.a", []byte(delHeader), nil), "k.b", []byte(delHeader), nil)}),
		"lease":        EncodeLeases(KindLeaseExpire, lease),
	} {
		w := newRetainWorld(t, "memory", retainConfig(1, "24h"))
		w.apply(EncodeLeases(KindLeaseGrant, lease))
		w.put("k.a", "", strings.Repeat("v", size))
		w.put("k.b", string(header.Add(nil, api.HeaderLease, lease)), strings.Repeat("v", 2*size))
		predicted := w.s.Copies(&Proposal{Encoded: command}, 0, math.MaxInt64).Bytes
		w.apply(command)
		if retained := int64(w.s.window.Load().Bytes); predicted/size != retained/size {
			t.Errorf("%s: predicted %d bytes, retained %d", name, predicted, retained)
		}
	}
}

// loadCounter counts the values that are read from an engine, which it makes no storage.Sizer.
type loadCounter struct {
	storage.Engine
	loads int
}

func (c *loadCounter) Load(seq uint64) (storage.Message, error) {
	c.loads++
	return c.Engine.Load(seq)
}

func TestCopiesStopsAtItsLimitWithoutUndercharging(t *testing.T) {
	const size, keys = 10 << 10, 100
	lease := api.LeaseID(1, time.Minute)
	w := newStepWorld(t, "memory", retainConfig(1, "24h"))
	counter := &loadCounter{Engine: w.Engine}
	w.Engine = counter
	w.configure()
	w.apply(EncodeLeases(KindLeaseGrant, lease))
	var deletes []byte
	for i := range keys {
		w.apply(AppendPublish(nil, fmt.Sprint("k.", i), header.Add(nil, api.HeaderLease, lease), make([]byte, size)))
		deletes = AppendMember(deletes, fmt.Sprint("k.", i), []byte(delHeader), nil)
	}
	for _, command := range [][]byte{EncodeTxn(nil, [][]byte{deletes}), EncodeLeases(KindLeaseExpire, lease)} {
		counter.loads = 0
		if c := w.s.Copies(&Proposal{Encoded: command}, 0, 3*size); counter.loads != 3 || !c.Rough || c.Bytes < keys*size {
			t.Errorf("%s: %+v after %d loads", Kind(command[0]), c, counter.loads)
		}
	}
	if c := w.s.Copies(&Proposal{Subject: "k.1", Header: []byte(delHeader)}, 0, 1); c.Rough || c.Bytes/size != 1 {
		t.Errorf("the delete of one key: %+v", c)
	}
}
