package stream

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// newBucket returns a bucket of format 15. EncodeKeyEnd upgrades it.
func newBucket(t *testing.T, engine, name string, edit func(*api.StreamConfig)) *stepWorld {
	b := kv.Bucket{Name: name, History: 5, MaxValueBytes: -1, MaxBytes: -1, Metadata: map[string]string{}}
	config := b.StreamConfig()
	edit(&config)
	w := newStepWorld(t, engine, config)
	w.configure()
	return w
}

func withoutMarkers(c *api.StreamConfig) { c.AllowMsgTTL, c.Metadata[api.MetadataRetain] = true, "1h" }

func headerBlock(pairs ...string) (block []byte) {
	for pair := range slices.Chunk(pairs, 2) {
		block = header.Add(block, pair[0], pair[1])
	}
	return block
}

func (w *stepWorld) subjectOf(key string) string { return kv.Subject(w.config.Name[len("KV_"):], key) }

// try applies a command that may be refused.
func (w *stepWorld) try(command []byte) *Result {
	w.now += time.Microsecond
	results, err := w.s.Apply(replica.Entry{Index: w.Applied().Index + 1, Term: 1}, int64(w.now), [][]byte{command})
	must(w.t, err)
	return results[0].(*Result)
}

func (w *stepWorld) putKey(key, value string, pairs ...string) {
	w.t.Helper()
	w.apply(AppendPublish(nil, w.subjectOf(key), headerBlock(pairs...), []byte(value)))
}

func (w *stepWorld) wantHistory(key string, want ...string) {
	w.t.Helper()
	var got []string
	w.SubjectSeqs(w.subjectOf(key), 0, func(seq uint64) bool {
		m, err := w.Load(seq)
		must(w.t, err)
		got = append(got, string(m.Data))
		return true
	})
	if !slices.Equal(got, want) {
		w.t.Errorf("the history of %s is %q, want %q", key, got, want)
	}
}

func TestKeyEndsWithItsNewestRevision(t *testing.T) {
	for _, engine := range []string{"memory", "file", "rocksdb"} {
		w := newBucket(t, engine, "b", withoutMarkers)
		keys := []string{"expired", "created", "counted", "overtaken", "renewed"}
		for _, key := range append(keys, "early") {
			w.putKey(key, "5")
		}
		w.putKey("early", "6", header.TTL, "2s")
		w.apply(EncodeLogTime(0), EncodeKeyEnd(0))
		for _, key := range keys {
			w.putKey(key, "6", header.TTL, "2s")
		}
		w.putKey("renewed", "7")
		w.apply(EncodeKeyEnd(0)) // A repeated command, an edit and a restart all keep the switch.
		w.configure()
		w.open()

		written := w.now
		w.now += 10 * time.Second
		w.putKey("created", "new", header.ExpectedSubjectSeq, "0")
		w.putKey("overtaken", "new")
		w.apply(EncodeIncrement(w.subjectOf("counted"), nil, 1))
		w.settle()
		w.wantHistory("expired")
		w.wantHistory("created", "new")
		w.wantHistory("overtaken", "new")
		w.wantHistory("counted", "1")
		w.wantHistory("renewed", "5", "7")
		w.wantHistory("early", "5")

		a := changelog.OpenArchive(w.Engine)
		for i, key := range keys[:4] {
			for at, want := range map[changelog.Moment]string{
				{Seq: uint64(i + 1)}: "5", a.MomentAt(int64(written + time.Second)): "6", a.MomentAt(int64(written + 3*time.Second)): "",
			} {
				if rec, _ := a.Get(w.subjectOf(key), at); string(rec.Data) != want {
					t.Errorf("%s: %s was %q at %v, want %q", engine, key, rec.Data, at, want)
				}
			}
		}
	}
}

func TestBucketTTLEndsAnOlderPermanentRevision(t *testing.T) {
	w := newBucket(t, "memory", "b", func(c *api.StreamConfig) { c.AllowMsgTTL, c.MaxAge = true, time.Second })
	w.apply(EncodeKeyEnd(0))
	w.putKey("k", "old", header.TTL, "never")
	w.putKey("k", "new")
	w.now += time.Minute
	w.settle()
	w.wantHistory("k")
}

func TestOtherStreamsKeepOlderMessages(t *testing.T) {
	w := newBucket(t, "memory", "b", func(c *api.StreamConfig) { c.AllowMsgTTL, c.Name = true, "LOGb" })
	w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: 2, Exact: true}), EncodeKeyEnd(0))
	w.putKey("k", "old")
	w.putKey("k", "new", header.TTL, "1s")
	w.now += time.Minute
	w.settle()
	w.wantHistory("k", "old")
}

func TestOlderRevisionsCountTowardAnExpiryStep(t *testing.T) {
	w := newBucket(t, "memory", "b", withoutMarkers)
	w.apply(EncodeKeyEnd(0))
	w.fill("$KV.b.%d", 100, 4)
	w.write("$KV.b.%d", 100, 100, string(headerBlock(header.TTL, "1s")))
	w.now += time.Minute
	if r := w.apply(EncodeExpireSome(48)); r.Purged != 48 || w.State().Msgs != 450 {
		t.Errorf("the step reports %d removals and leaves %d messages", r.Purged, w.State().Msgs)
	}
}

func TestCopiesEndKeysByTheRuleOfTheirOrigin(t *testing.T) {
	for _, mirror := range []bool{true, false} {
		for from, want := range map[uint64][]string{0: {"old"}, 2: nil, 3: {"old"}} {
			t.Run(fmt.Sprint(mirror, from), func(t *testing.T) {
				origin := newBucket(t, "memory", "o", withoutMarkers)
				c := newCopy(t, origin, mirror, func(c *api.StreamConfig) { c.AllowMsgTTL = !mirror })
				c.apply(EncodeKeyEnd(0), EncodeOrigin(c.key, Origin{Rules: api.OriginRules{KeyTTLs: true, KeyEndFrom: from}}))
				origin.putKey("k", "old")
				origin.putKey("k", "new", header.TTL, "1s")
				c.mustFollow()
				c.now += time.Minute
				c.settle()
				c.wantHistory("k", want...)
			})
		}
	}
}

func TestCopiesKeepPermanentKeys(t *testing.T) {
	for _, mirror := range []bool{true, false} {
		origin := newBucket(t, "memory", "o", func(c *api.StreamConfig) { c.AllowMsgTTL, c.MaxAge = true, time.Second })
		origin.putKey("permanent", "v", header.TTL, "never")
		origin.putKey("aging", "v")
		c := newCopy(t, origin, mirror, nil)
		c.apply(EncodeKeyEnd(0))
		c.mustFollow()
		c.now += time.Minute
		c.settle()
		c.wantHistory("permanent", "v")
		c.wantHistory("aging")
	}
}

// The size of a step decides replicated state, so it must not depend on what a replica reports to its consumers.
func TestExpiryStepIgnoresEarlierReports(t *testing.T) {
	w := newBucket(t, "memory", "b", withoutMarkers)
	w.apply(EncodeLogTime(0), EncodeKeyEnd(0))
	w.fill("$KV.b.%d", 4, 4)
	w.write("$KV.b.%d", 4, 4, string(headerBlock(header.TTL, "1s")))
	w.now += time.Minute
	w.apply(AppendPublish(nil, "$KV.b.0", nil, nil), EncodeExpireSome(5))
	if n := w.State().Msgs; n != 11 {
		t.Errorf("%d messages remain, want the put and two whole keys", n)
	}
}
