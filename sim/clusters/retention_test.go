package clusters

import (
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// In one run of three, the buckets have a retention window that is longer than the run. No fault then excuses a missing
// revision: only a purge does. The live watchers are held to that, and so are watchers that resume after the last fault.
// Unless resumes are strict, the expiry of a key also excuses its values, because these buckets leave no marker for it.

// retentionFromSeed is the first seed after those of "make test".
const retentionFromSeed = 125

// retention returns the metadata of a bucket of the run.
func (w *world) retention(engine string) map[string]string {
	if w.seed < retentionFromSeed || w.seed%3 != 0 || slices.Contains(failed, w.seed) {
		return nil
	}
	metadata := map[string]string{api.MetadataRetain: "3650d"} // Clock faults move log time by up to a year.
	if engine == "file" {
		metadata[api.MetadataResume] = api.ResumeStrict
	}
	return metadata
}

func (b *bucket) retains() bool { return b.Metadata[api.MetadataRetain] != "" }

// writeExpiring writes new keys with a TTL, and leaves them to expire. Other clients usually overwrite or purge theirs first.
func (c *client) writeExpiring(b *bucket) {
	for i := 0; !c.w.resting.Load() && !c.w.over(); i++ {
		b.ifPresent(func() { c.write(b, &op{key: fmt.Sprint(mortal, c.name, "-", i), expect: -1, ttl: time.Second}) })
		time.Sleep(2 * time.Second)
	}
}

// resume starts a watcher at every server, after a revision below last. The first one resumes from the beginning.
func (w *world) resume(b *bucket, last uint64) {
	if !b.retains() || last < 2 {
		return
	}
	random := w.randomOf("resume " + b.Name)
	for i, h := range w.hosts {
		after := uint64(1)
		if i > 0 {
			after += random.Uint64N(last - 1)
		}
		v := &watcher{w: w, home: h, b: b, h: b.history, name: fmt.Sprint("resumer", b.Name, h.name), pulls: i%2 == 1,
			whole: true, last: after, resumed: after}
		b.history.mu.Lock()
		b.history.watchers = append(b.history.watchers, v)
		b.history.mu.Unlock()
		w.watching.Go(v.run)
	}
}

// mayMissRetained is mayMiss for a write to a bucket with a retention window that followed the watcher's initial view.
func (j *judge) mayMissRetained(v *watcher, w *op, later []*op, at time.Time) bool {
	strict := v.b.Metadata[api.MetadataResume] == api.ResumeStrict
	hides := func(n *op) bool { return !n.from.After(at) && (n.marker == "PURGE" || !strict && j.h.mayExpire(n, at)) }
	hidden := hides(w) || slices.ContainsFunc(later, hides) || slices.ContainsFunc(j.lost[w.key], hides)
	return w.marker == "" && hidden
}
