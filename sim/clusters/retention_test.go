package clusters

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/effort"
)

// In one run of three, the buckets have a retention window that is longer than the run. No fault then excuses a missing
// revision: only a purge does. The live watchers are held to that, and so are watchers that resume after the last fault.
// Unless resumes are strict, the expiry of a key also excuses its values, because these buckets leave no marker for it. A
// watcher that resumes afterwards must then not receive them.

// retentionFromSeed is the first seed after the default ones of TestSeeds.
const retentionFromSeed = 125

// The default seeds have no retention. These cover strict and ordinary resumes on each engine. In seed 237, the
// memory bucket starts at the clock's time.
func TestRetentionSeeds(t *testing.T) {
	effort.Long(t)
	for _, seed := range []uint64{138, 141, 144, 237} {
		simulate(t, seed)
	}
}

// retention returns the metadata of a bucket of the run.
func (w *world) retention(engine string) map[string]string {
	if w.seed < retentionFromSeed || w.seed%3 != 0 || slices.Contains(failed, w.seed) {
		return nil
	}
	metadata := map[string]string{api.MetadataRetain: "3650d"} // Clock faults move log time by up to a year.
	// Each run has both kinds of resumes, and each engine gets both in turn.
	if (w.seed/3%2 == 0) == (engine == "file") {
		metadata[api.MetadataResume] = api.ResumeStrict
	}
	return metadata
}

func (b *bucket) retains() bool { return b.Metadata[api.MetadataRetain] != "" }
func (b *bucket) strict() bool  { return b.Metadata[api.MetadataResume] == api.ResumeStrict }

// writeExpiring writes new keys with a TTL, and leaves them to expire. Other clients usually overwrite or purge theirs first.
func (c *client) writeExpiring(b *bucket) {
	for i := 0; !c.w.resting.Load() && !c.w.over(); i++ {
		b.ifPresent(func() { c.write(b, &op{key: fmt.Sprint(mortal, c.name, "-", i), expect: -1, ttl: time.Second}) })
		time.Sleep(2 * time.Second)
	}
}

// resume starts a watcher at every server, after a revision below last. The first one resumes from the beginning.
func (w *world) resume(b *bucket, last uint64) {
	first := b.history.firstIssued()
	if !b.retains() || last <= first {
		return
	}
	random := w.randomOf("resume " + b.Name)
	for i, h := range w.hosts {
		after := first
		if i > 0 {
			after += random.Uint64N(last - first)
		}
		v := &watcher{w: w, home: h, b: b, h: b.history, name: fmt.Sprint("resumer", b.Name, h.name), pulls: i%2 == 1,
			whole: true, last: after, resumed: after, resumedAt: time.Now()}
		b.history.mu.Lock()
		b.history.watchers = append(b.history.watchers, v)
		b.history.mu.Unlock()
		w.watching.Go(v.run)
	}
}

// mayMissRetained is mayMiss for a write to a bucket with a retention window that followed the watcher's initial view.
func (j *judge) mayMissRetained(v *watcher, w *op, later []*op, at time.Time) bool {
	purges := func(n *op) bool { return n.marker == "PURGE" && !n.from.After(at) }
	purged := slices.ContainsFunc(later, purges) || slices.ContainsFunc(j.lost[w.key], purges)
	return w.marker == "" && (purged || !v.b.strict() && j.mayOmit(w, later, at))
}

// mayOmit reports whether an ordinary resume may have left out a value by the given time. The key's newest revision must
// have expired since the value was written, which also ends the older ones (ADR 53).
func (j *judge) mayOmit(w *op, later []*op, at time.Time) bool {
	writes := append([]*op{w}, later...)
	for i, n := range writes {
		replaced := at
		if i < len(later) && later[i].end != 0 && later[i].to.Before(at) {
			replaced = later[i].to
		}
		if !n.from.After(at) && j.h.mayExpire(n, replaced) {
			return true
		}
	}
	return slices.ContainsFunc(j.lost[w.key], func(n *op) bool { return j.h.mayExpire(n, at) })
}

// expirySlack is how long after its deadline a value has certainly left a healthy bucket.
const expirySlack = time.Second

// revived returns an error if an ordinary resume has received a value of a key that had expired before it began, and no
// marker follows that value.
func (j *judge) revived(v *watcher) error {
	if v.resumed == 0 || v.b.strict() || !j.h.clocks {
		return nil
	}
	for _, s := range v.seen {
		writes := j.byKey[s.key]
		if len(writes) == 0 {
			continue
		}
		w := writes[len(writes)-1]
		unknown := slices.ContainsFunc(j.h.ops, func(o *op) bool { return o.write && o.key == s.key && o.end == 0 })
		deleted := slices.ContainsFunc(writes, func(o *op) bool { return o.rev >= s.rev && o.marker != "" })
		if w.ttl > 0 && !deleted && !unknown && w.to.Add(w.ttl+expirySlack).Before(v.resumedAt) {
			return broken([]*op{w}, "%s: %s received revision %d, whose key had expired before it resumed", v.b.Name, v.name, s.rev)
		}
	}
	return nil
}

func TestCheckerOfResumes(t *testing.T) {
	began := time.Unix(1000, 0)
	for _, c := range []struct {
		name     string
		strict   bool
		keep     int
		ttls     []time.Duration // of the key's writes, which are a second apart
		received []uint64
		legal    bool
	}{
		{"omits an expired key", false, 1, []time.Duration{0, time.Second}, nil, true},
		{"revives an expired key", false, 1, []time.Duration{0, time.Second}, []uint64{2, 3}, false},
		{"omits a value that was replaced in time", false, 1, []time.Duration{5 * time.Second, 0}, []uint64{3}, false},
		{"omits the history of an expired key", false, 2, []time.Duration{0, time.Second}, nil, true},
		{"revives the history of an expired key", false, 2, []time.Duration{0, time.Second}, []uint64{2}, false},
		{"omits the history of a live key", false, 2, []time.Duration{0, time.Hour}, []uint64{3}, false},
		{"strict, complete", true, 1, []time.Duration{0, time.Second}, []uint64{2, 3}, true},
		{"strict, omits an expired key", true, 1, []time.Duration{0, time.Second}, nil, false},
	} {
		h, b := &history{bucket: "b", keep: c.keep, clocks: true}, new(bucket)
		b.Metadata = map[string]string{api.MetadataRetain: "1h"}
		if c.strict {
			b.Metadata[api.MetadataResume] = api.ResumeStrict
		}
		for i, ttl := range c.ttls {
			at := began.Add(time.Duration(i) * time.Second)
			h.ops = append(h.ops, &op{key: "k", write: true, value: fmt.Sprint(i), expect: -1, ttl: ttl, begin: 2*i + 1, end: 2*i + 2,
				from: at, to: at, got: entry{rev: uint64(i + 2)}})
		}
		v := &watcher{b: b, h: h, resumed: 1, resumedAt: began.Add(time.Minute)}
		for _, rev := range c.received {
			v.seen = append(v.seen, seen{"k", rev, v.resumedAt})
		}
		v.seen = append(v.seen, seen{"other", 4, v.resumedAt})
		j, err := h.judge(0)
		if err != nil {
			t.Fatal(err)
		}
		if err := j.complete(v); (err == nil) != c.legal {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
