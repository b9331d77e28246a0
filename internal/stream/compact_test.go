package stream

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

func compactConfig(history int64, after string) api.StreamConfig {
	config := retainConfig(history, "24h")
	config.Metadata[api.MetadataCompactAfter] = after
	return config
}

// compact runs a whole pass. meanwhile, if set, runs between the choice of each batch and its application.
func (w *retainWorld) compact(mode CompactMode, meanwhile func()) (commands int) {
	for pass := (Compaction{mode, api.RevisionRange{From: 1, To: w.engine.State().LastSeq}}); !pass.Done(); {
		command, err := pass.Next(w.s, int64(w.twin.now))
		must(w.t, err)
		if command == nil {
			continue
		}
		commands++
		if meanwhile != nil {
			meanwhile()
		}
		pass.Applied(w.twin.apply(command)[0])
		w.applyRetained(command)
		w.twin.now += time.Millisecond
	}
	return commands
}

// keysOf returns the revisions of the live keys, and those of the markers, by a scan.
func keysOf(r storage.Reader) (live, markers []uint64) {
	r.Subjects(nil, "", func(subj string, key storage.SubjectState) bool {
		if header.IsMarker(newestIn(r, subj).Header) {
			markers = append(markers, key.Last)
		} else {
			live = append(live, key.Last)
		}
		return true
	})
	slices.Sort(markers)
	return live, markers
}

func (w *retainWorld) checkMarkerIndex() {
	w.t.Helper()
	for w.s.KeyCounts() == nil {
		_, err := w.s.IndexMarkers()
		must(w.t, err)
	}
	live, markers := keysOf(w.engine)
	indexed, counts := w.s.markers.list(api.RevisionRange{To: math.MaxUint64}, math.MaxInt), *w.s.KeyCounts()
	if !slices.Equal(indexed, markers) || counts != (api.KeyCounts{Live: uint64(len(live)), Markers: uint64(len(markers))}) {
		w.t.Fatalf("the index has %v and %+v, want %v and %d live keys", indexed, counts, markers, len(live))
	}
}

func TestCompactionKeepsLiveKeysAndThePast(t *testing.T) {
	commands := 0
	for seed := range uint64(6) {
		rng := rand.New(rand.NewPCG(seed, 48))
		w := newRetainWorld(t, retainEngines[seed%3], compactConfig(1+2*int64(seed%2), "1s"))
		for range 150 {
			switch w.step(rng); rng.IntN(8) {
			case 0:
				w.put(retainKeys[rng.IntN(len(retainKeys))], delHeader, "")
				w.wait(time.Second)
			case 1:
				before, _ := keysOf(w.engine)
				commands += w.compact(CompactMode(rng.IntN(2)), func() {
					w.put(retainKeys[rng.IntN(len(retainKeys))], "", "again")
					before, _ = keysOf(w.engine)
				})
				if after, _ := keysOf(w.engine); !slices.Equal(before, after) {
					t.Fatalf("seed %d: the live revisions changed from %v to %v", seed, before, after)
				}
			case 2, 3, 4:
				w.checkMarkerIndex()
			}
		}
		w.check()
	}
	if commands < 10 {
		t.Errorf("only %d batches were compacted", commands)
	}
}

func TestCompactionInBatches(t *testing.T) {
	const keys = indexMarkersMax + 50
	w := newRetainWorld(t, "file", compactConfig(3, "1m"))
	for i := range keys {
		for _, block := range []string{"", "", delHeader} {
			w.put(fmt.Sprint("k.", i), block, "")
		}
	}
	w.restart()
	if w.s.KeyCounts() != nil {
		t.Error("keys are reported before they were counted")
	}
	w.wait(time.Minute)
	w.put("k.young", "", "v")
	w.put("k.young", delHeader, "")
	for _, step := range []struct {
		wait           time.Duration
		mode           CompactMode
		commands, left int
	}{
		{0, CompactBySetting, 4, 2},
		{0, CompactOnRequest, 1, 1},
		{29 * time.Minute, CompactOnRequest, 0, 1},
		{time.Minute, CompactOnRequest, 1, 0},
	} {
		w.wait(step.wait)
		if commands := w.compact(step.mode, w.checkMarkerIndex); commands != step.commands || int(w.engine.State().Msgs) != step.left {
			t.Fatalf("%+v: %d commands left %v", step, commands, w.s)
		}
	}
}

func TestCompactionKeepsWhatALockNeeds(t *testing.T) {
	w := newRetainWorld(t, "memory", compactConfig(1, "1s"))
	guard, queue := "k.lock"+kv.LockGuardSuffix, "k.lock"+kv.LockQueueSuffix
	expect := func(when string, wait time.Duration, want bool) {
		t.Helper()
		w.wait(wait)
		w.compact(CompactBySetting, nil)
		for _, key := range []string{guard, queue} {
			purge := &Purge{Filter: key}
			if want {
				w.apply(EncodeKeyPurge(purge, EncodePurge(purge)))
			}
			if _, kept := w.engine.Subject(key); kept != want {
				t.Fatalf("%s: %s is kept: %v", when, key, kept)
			}
		}
	}
	w.put(guard, delHeader, `{"id":"a","ttl":60000000000,"leased":true}`)
	w.put("k.lock", "", "holder")
	w.put(queue, delHeader, `["b waiter"]`)
	expect("held", time.Hour, true)
	w.put("k.lock", delHeader, "")
	expect("taken from its holder", 2*time.Second, true)
	expect("its key was compacted", 2*time.Second, true)
	expect("within the TTL", 50*time.Second, true)
	expect("abandoned", time.Minute, false)
	w.put(guard, delHeader, "")
	w.put(queue, delHeader, "[]")
	expect("released", 2*time.Second, false)
}

// A client saw the marker at revision 2, and its purge arrives after the key has changed.
func TestLatePurgeOfACompactingClient(t *testing.T) {
	for _, c := range []struct {
		name, setting           string
		purge                   Purge
		gone, refused, erasures bool
	}{
		{name: "bounded above the marker", purge: Purge{Seq: 3}},
		{name: "bounded at the marker", purge: Purge{Seq: 2}},
		{name: "bounded, and compacted already", purge: Purge{Seq: 3}, gone: true},
		{name: "unbounded", setting: "1h", refused: true},
		{name: "keeping one", setting: "1h", purge: Purge{Keep: 1}},
		{name: "unbounded, and compacted already", setting: "1h", gone: true},
		{name: "bounded above the value", setting: "1h", purge: Purge{Seq: 4}, erasures: true},
		{name: "unbounded without the setting", erasures: true},
	} {
		for _, history := range []int64{1, 3} {
			w := newRetainWorld(t, "memory", compactConfig(history, c.setting))
			w.put("k.a", "", "old")
			w.put("k.a", delHeader, "")
			w.wait(time.Hour)
			if c.gone {
				w.compact(CompactOnRequest, nil)
			} else {
				w.put("k.a", "", "new")
			}
			c.purge.Filter = "k.a"
			command := EncodeKeyPurge(&c.purge, EncodePurge(&c.purge))
			err := w.twin.apply(command)[0].Err
			w.applyRetained(command)
			old, _ := changelog.OpenArchive(w.engine).Get("k.a", changelog.Moment{Seq: 1})
			live := newestIn(w.engine, "k.a")
			if (err != nil && strings.Contains(err.Description, "kv purge")) != c.refused ||
				(len(old.Data) == 0) != c.erasures || (live.Seq == 0) != (c.gone || c.erasures) {
				t.Errorf("%s, history %d: error %v, retained %q, live %q", c.name, history, err, old.Data, live.Data)
			}
		}
	}
}

func TestWindowInfoTellsShortenedFromYoung(t *testing.T) {
	w := newRetainWorld(t, "memory", retainConfig(1, "1m"))
	check := func(when, setting, value string, puts int, shortened bool) {
		t.Helper()
		w.config.Metadata[setting] = value
		w.configure()
		for range puts {
			w.put("k.a", "", "value")
			w.wait(time.Second)
		}
		if info := w.s.WindowInfo(int64(w.twin.now)); info.Shortened != shortened || info.Bytes != w.s.StoredBytes()-w.engine.State().Bytes {
			t.Errorf("%s: %+v", when, info)
		}
	}
	check("young", "x", "1", 10, false)
	check("trimmed by age", "x", "2", 70, false)
	check("extended", api.MetadataRetain, "1h", 1, false)
	check("bound lowered", api.MetadataRetainBytes, "2000", 0, true)
	check("full", "x", "3", 40, true)
	check("unrelated edit", "x", "4", 0, true)
	check("bound raised", api.MetadataRetainBytes, "200000", 1, false)
}

func TestCompactionBatchesOnRocksDB(t *testing.T) {
	for mode, want := range map[CompactMode]int{CompactBySetting: 3, CompactOnRequest: 1} {
		config := compactConfig(1, "1s")
		config.Storage, config.Metadata[api.MetadataStorage] = api.FileStorage, api.StorageRocksDB
		w := newRetainWorld(t, "rocksdb", config)
		for i := range compactRevisionsMax {
			w.put(fmt.Sprint("k.", i), delHeader, "")
		}
		w.wait(api.CompactAge + time.Minute)
		if commands := w.compact(mode, nil); commands != want || w.engine.State().Msgs != 0 {
			t.Errorf("mode %d: %d commands left %d markers, want %d commands and no marker", mode, commands, w.engine.State().Msgs, want)
		}
	}
}
