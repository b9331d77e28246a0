package node

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

const (
	undoValueMax = 256
	undoShortTTL = 5 * time.Second // also the TTL of expiry markers
	undoLongTTL  = time.Hour
)

var undoKeys = []string{"a.1", "a.2", "a.3", "b.1", "b.2"}

// undoValue is a value in the model.
type undoValue struct {
	data     string
	revision int
	deadline time.Time // zero without a TTL
}

// undoWorld is a bucket on three servers, with a model of its keys at every revision.
type undoWorld struct {
	*testing.T
	cluster *testCluster
	random  *rand.Rand
	client  kvclient.Client
	bucket  jetstream.KeyValue
	stream  jetstream.Stream

	states []map[string]undoValue // by revision
	times  map[time.Time]int      // the revision at some moments
	purged map[string]int         // the key's values up to this revision are erased
	seen   map[string]int         // counts the cases that occurred

	transactions []kvclient.SplitError // the revisions around each
}

func (w *undoWorld) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// connect moves the client to a server. That server's replica answers the reads.
func (w *undoWorld) connect(server int) {
	nc, js := w.cluster.connect(server)
	w.client = kvclient.Client{Session: &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: 5 * time.Second}}
	var err error
	w.bucket, err = js.KeyValue(w.Context(), "b")
	w.must(err)
	w.stream, err = js.Stream(w.Context(), "KV_b")
	w.must(err)
}

func (w *undoWorld) last() int { return len(w.states) - 1 }

// record adds a revision to the model. A nil value deletes the key.
func (w *undoWorld) record(key string, value *undoValue) {
	keys := maps.Clone(w.states[w.last()])
	delete(keys, key)
	if value != nil {
		keys[key] = undoValue{value.data, len(w.states), value.deadline}
	}
	w.states = append(w.states, keys)
}

// pause lets a little time pass, and notes the revision at a moment within it.
func (w *undoWorld) pause() {
	w.times[time.Now().Add(time.Millisecond)] = w.last()
	time.Sleep(2 * time.Millisecond)
}

// write makes one random change.
func (w *undoWorld) write() {
	ctx, key := w.Context(), undoKeys[w.random.IntN(len(undoKeys))]
	value := &undoValue{data: fmt.Sprint("v", len(w.states))}
	switch n := w.random.IntN(20); {
	case n < 6:
		value.data += strings.Repeat(".", w.random.IntN(2)*(undoValueMax-len(value.data)))
		_, err := w.bucket.PutString(ctx, key, value.data)
		w.must(err)
		w.record(key, value)
	case n < 12:
		ttl := []time.Duration{undoShortTTL, undoShortTTL, undoLongTTL}[n%3]
		value.deadline = time.Now().Add(ttl)
		_, err := w.client.JS.Publish(ctx, "$KV.b."+key, []byte(value.data), jetstream.WithMsgTTL(ttl))
		w.must(err)
		w.record(key, value)
	case n < 14:
		w.must(w.bucket.Delete(ctx, key))
		w.record(key, nil)
	case n < 16:
		w.must(w.bucket.Purge(ctx, key))
		w.purged[key] = w.last()
		w.record(key, nil)
	case n < 18:
		order := w.random.Perm(len(undoKeys))
		first, second, third := undoKeys[order[0]], undoKeys[order[1]], undoKeys[order[2]]
		steps, err := kvclient.ParseTransaction(fmt.Appendf(nil, "put %s %s\ndel %s\nput %s %[2]s", first, value.data, second, third))
		w.must(err)
		_, err = w.client.Transact(ctx, "b", steps)
		w.must(err)
		w.beginTransaction(3)
		w.record(first, value)
		w.record(second, nil)
		w.record(third, value)
	default:
		w.must(w.bucket.PurgeDeletes(ctx, jetstream.DeleteMarkersOlderThan(-1)))
	}
	w.pause()
}

// expire waits until all short TTLs have ended. The model takes only the order of the markers from the server.
func (w *undoWorld) expire() {
	time.Sleep(undoShortTTL + 2*time.Second)
	due := func(v undoValue) bool { return !v.deadline.IsZero() && v.deadline.Before(time.Now()) }
	for slices.ContainsFunc(slices.Collect(maps.Values(w.states[w.last()])), due) {
		m, err := w.stream.GetMsg(w.Context(), uint64(len(w.states)))
		w.must(err)
		key := strings.TrimPrefix(m.Subject, "$KV.b.")
		if !due(w.states[w.last()][key]) || len(m.Data) > 0 {
			w.Fatalf("revision %d is %+v, want the marker of a key that has expired", m.Sequence, m)
		}
		w.record(key, nil)
	}
	w.pause()
}

// restart restarts each server in turn.
func (w *undoWorld) restart() {
	w.expire()
	for server := 1; server <= 3; server++ {
		w.cluster.stop(server)
		w.cluster.start(server, storeInData, 1, 2, 3)
		time.Sleep(5 * time.Second)
	}
	w.connect(1 + w.random.IntN(3))
}

// rebuild replaces two replicas by new ones, which receive a snapshot.
func (w *undoWorld) rebuild() {
	w.expire()
	before := strings.Count(w.cluster.logged(), "Sent snapshot")
	for _, replicas := range []int{1, 3} {
		info, err := w.stream.Info(w.Context())
		w.must(err)
		info.Config.Replicas = replicas
		_, err = w.client.JS.UpdateStream(w.Context(), info.Config)
		w.must(err)
		time.Sleep(10 * time.Second)
	}
	w.seen["snapshot"] += strings.Count(w.cluster.logged(), "Sent snapshot") - before
	w.connect(1 + w.random.IntN(3))
}

func (w *undoWorld) past(moment any) kvclient.Past {
	at := new(kvclient.Moment)
	w.must(at.Set(fmt.Sprint(moment)))
	return kvclient.Past{Client: w.client, Bucket: "b", At: at}
}

// checkAt compares a read of the past with the model's keys at a revision.
func (w *undoWorld) checkAt(moment any, revision int) {
	entries, erased, err := w.past(moment).Entries(w.Context(), ">", true)
	w.must(err)
	got, want := map[string]string{}, map[string]string{}
	for _, e := range entries {
		got[e.Key()] = fmt.Sprintf("%d=%s", e.Revision(), e.Value())
	}
	for _, key := range erased {
		got[key] = "erased"
	}
	for key, v := range w.states[revision] {
		want[key] = fmt.Sprintf("%d=%s", v.revision, v.data)
		if v.revision <= w.purged[key] {
			want[key] = "erased"
		}
	}
	if !maps.Equal(got, want) {
		w.Fatalf("at %v (revision %d) the bucket is %.12v, want %.12v", moment, revision, got, want)
	}
}

func (w *undoWorld) beginTransaction(writes int) {
	w.transactions = append(w.transactions, kvclient.SplitError{Before: uint64(w.last()), After: uint64(w.last() + writes)})
}

// rollBack rolls the keys with a prefix back to a revision, in the bucket and in the model.
func (w *undoWorld) rollBack(revision int, prefix string) {
	past := w.past(revision)
	plan, err := past.PlanRollback(w.Context(), prefix+">")
	if split, ok := errors.AsType[*kvclient.SplitError](err); ok {
		if !slices.Contains(w.transactions, *split) || revision <= int(split.Before) || revision >= int(split.After) {
			w.Fatalf("a rollback to %d: %v; the transactions are %v", revision, err, w.transactions)
		}
		w.seen["split"]++
		w.rollBack(int(split.After), prefix)
		return
	}
	w.must(err)
	_, err = past.Roll(w.Context(), plan)
	w.must(err)
	w.beginTransaction(len(plan.Changes))

	var skipped []kvclient.SkippedKey
	for _, key := range undoKeys {
		was, had := w.states[revision][key]
		is, has := w.states[w.last()][key]
		switch {
		case !strings.HasPrefix(key, prefix), !had && !has:
		case !had:
			w.record(key, nil)
		case was.revision <= w.purged[key]:
			skipped = append(skipped, kvclient.SkippedKey{Key: key, Reason: "purged"})
		case has && was.data == is.data:
		case !was.deadline.IsZero() && was.deadline.Before(time.Now()):
			skipped = append(skipped, kvclient.SkippedKey{Key: key, Reason: "expired"})
		default:
			w.record(key, &was)
			w.seen[fmt.Sprint("TTL ", !was.deadline.IsZero(), ", large ", len(was.data) == undoValueMax)]++
		}
	}
	if !slices.Equal(plan.Skipped, skipped) {
		w.Fatalf("a rollback to %d skips %v, want %v", revision, plan.Skipped, skipped)
	}
	for _, s := range skipped {
		w.seen[s.Reason]++
	}
	w.checkPresent()
	w.pause()
}

// checkPresent compares the current values and their deadlines with the model, as an unmodified client sees them.
func (w *undoWorld) checkPresent() {
	for _, key := range undoKeys {
		var got undoValue
		if m, err := w.stream.GetLastMsgForSubject(w.Context(), "$KV.b."+key); err == nil && len(m.Data) > 0 {
			got = undoValue{data: string(m.Data), revision: int(m.Sequence)}
			if text := m.Header.Get(jetstream.MsgTTLHeader); text != "" {
				if !strings.HasSuffix(text, "s") {
					text += "s"
				}
				ttl, err := time.ParseDuration(text)
				w.must(err)
				got.deadline = m.Time.Add(ttl)
			}
		}
		// A rollback rounds the remaining TTL up to a second, so the model adopts the new deadline.
		want := w.states[w.last()][key]
		if late := got.deadline.Sub(want.deadline); got.data != want.data || got.revision != want.revision || late < -time.Millisecond || late > 1001*time.Millisecond {
			w.Fatalf("%s is %v, want %v", key, got, want)
		}
		if want.revision != 0 {
			w.states[w.last()][key] = got
		}
	}
}

// Reads of the past and rollbacks match a model at every revision of a random history, on every replica.
func TestUndoMatchesModel(t *testing.T) {
	for seed, engine := range []string{"memory", "file", "rocksdb"} {
		if testing.Short() && engine != "file" {
			continue
		}
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testUndoMatchesModel(t, uint64(seed), engine) })
		})
	}
}

func testUndoMatchesModel(t *testing.T, seed uint64, engine string) {
	w := &undoWorld{T: t, cluster: newTestCluster(t), random: rand.New(rand.NewPCG(seed, 33)),
		states: []map[string]undoValue{{}}, times: map[time.Time]int{}, purged: map[string]int{}, seen: map[string]int{}}
	w.cluster.logKept = 1
	for server := 1; server <= 3; server++ {
		w.cluster.start(server, storeInData, 1, 2, 3)
	}
	time.Sleep(10 * time.Second)
	cfg := jetstream.KeyValueConfig{Bucket: "b", Replicas: 3, History: uint8(1 + seed%2*2), MaxValueSize: undoValueMax, LimitMarkerTTL: undoShortTTL,
		Metadata: map[string]string{api.MetadataRetain: "24h", api.MetadataStorage: engine}}
	if engine == "memory" {
		cfg.Storage = jetstream.MemoryStorage
	}
	_, js := w.cluster.connect(1)
	_, err := js.CreateKeyValue(t.Context(), cfg)
	w.must(err)
	w.connect(1)

	// Each round writes a history, and rolls back to half of its revisions while its short TTLs still run.
	for _, disrupt := range []func(){w.expire, w.restart, w.rebuild} {
		first := w.last()
		for range 14 {
			w.write()
		}
		count := len(w.states) - first
		for _, i := range w.random.Perm(count)[:count/2] {
			w.rollBack(first+i, []string{"", "a."}[i%2])
		}
		disrupt()
	}
	for _, revision := range w.random.Perm(len(w.states)) {
		w.rollBack(revision, "")
	}
	for server := 1; server <= 3; server++ {
		w.connect(server)
		for revision := range w.states {
			w.checkAt(revision, revision)
		}
	}
	for at, revision := range w.times {
		w.checkAt(at.Format(time.RFC3339Nano), revision)
	}
	for _, name := range []string{"snapshot", "split", "purged", "expired", "TTL true, large false", "TTL false, large true"} {
		if w.seen[name] == 0 {
			t.Errorf("the history has no case of %q: %v", name, w.seen)
		}
	}
}
