package clusters

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
)

// history is what clients were told about one bucket from its creation to its deletion.
//
// A bucket promises one order of all that happens to it. Its writes have their places in that order: the revisions.
// So whether a history can be true is decided by going through it once: what a client has learned is the least place
// at which the bucket stands for everybody who asks later.
type history struct {
	bucket string
	keep   int // revisions of each key

	mu    sync.Mutex
	clock int
	ops   []*op
	high  uint64 // the highest revision that anybody was told of

	watchers []*watcher
	worked   worked
	clocks   bool // the clocks of all servers are right
}

// known is the highest revision that anybody was told of.
func (h *history) known() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.high
}

// next is the history of the next bucket of that name. Writes whose outcome nobody knows may turn up in it.
func (h *history) next() *history {
	n := &history{bucket: h.bucket, keep: h.keep, clocks: h.clocks}
	for _, o := range h.ops {
		if o.write && o.end == 0 && o.rev == 0 {
			n.ops = append(n.ops, &op{id: o.id, who: o.who, key: o.key, write: true, value: o.value, marker: o.marker, expect: -1, err: o.err})
		}
	}
	return n
}

// op is what one client did.
type op struct {
	id         int
	who        string // client and server
	key        string
	write      bool
	value      string
	marker     string // KV-Operation of a delete or purge
	expect     int64  // the revision that the key must have; below 0: any
	ttl        time.Duration
	begin, end int // places in the history; end 0: it never ended
	err        error
	got        entry // what was read, or the revision of an acknowledged write
	view       []had // of a read of several keys, what it found
	batch      []*op // those that happen together with this write, and itself; nil: none do
	nth        int   // its place among them
	after      *op   // the write that its client sent before it, without waiting for the answer
	from, to   time.Time

	least int    // the place that was known when it began
	rev   uint64 // of a write that is known to have happened
	seen  *op    // who has seen it first
	old   bool   // it tells of a revision, and not which is the last
}

// had is what a key had.
type had struct {
	key string
	entry
}

func (f had) String() string { return f.key + "=" + f.entry.String() }

// read is what an operation has read.
func (o *op) read() []had {
	if o.view != nil {
		return o.view
	}
	return []had{{o.key, o.got}}
}

func (o *op) String() string {
	what := "get " + o.key
	if o.write {
		what = fmt.Sprintf("%s %s=%s", cmp.Or(o.marker, "put"), o.key, o.value)
		if o.ttl > 0 {
			what += fmt.Sprintf(" for %s", o.ttl)
		}
		if o.expect >= 0 {
			what += fmt.Sprintf(" if at %d", o.expect)
		}
		if o.batch != nil {
			what += fmt.Sprintf(" (%d of %d)", o.nth+1, len(o.batch))
		}
	}
	how := o.got.String()
	if o.view != nil {
		how = fmt.Sprint(o.view)
	}
	switch {
	case o.err != nil:
		how = o.err.Error()
	case o.end == 0:
		how = "under way"
	}
	return fmt.Sprintf("#%d [%d,%d] %s: %s -> %s", o.id, o.begin, o.end, o.who, what, how)
}

func (h *history) start(o *op) *op {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	o.id, o.begin, o.from = len(h.ops)+1, h.clock, time.Now()
	h.ops = append(h.ops, o)
	return o
}

// finish notes how an operation ended. One without an answer never does.
func (h *history) finish(o *op, got entry, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	o.got, o.err, o.to = got, err, time.Now()
	if err == nil {
		h.high = max(h.high, got.rev)
	}
	if o.write && err != nil && !errors.Is(err, errRefused) {
		return
	}
	o.end = h.clock
}

// finishView notes what a read of several keys has found.
func (h *history) finishView(o *op, found []had, err error) {
	var newest entry
	for _, f := range found {
		if f.rev > newest.rev {
			newest = f.entry
		}
	}
	o.view = found
	h.finish(o, newest, err)
}

// violation is a rule that a run has broken.
type violation struct {
	rule  string
	about []*op
}

func (v *violation) Error() string {
	var b strings.Builder
	b.WriteString(v.rule)
	for i, o := range v.about {
		if o != nil && !slices.Contains(v.about[:i], o) {
			fmt.Fprintf(&b, "\n    %s", o)
		}
	}
	return b.String()
}

func broken(about []*op, rule string, args ...any) error {
	return &violation{fmt.Sprintf(rule, args...), about}
}

// judge holds a history against the promises. last is the sequence of the last message that the bucket has now, 0 if that is not
// known.
func (h *history) judge(last uint64) (*judge, error) {
	j := &judge{h: h, byRev: map[uint64]*op{}, byKey: map[string][]*op{}, lost: map[string][]*op{}}
	if err := j.place(); err != nil {
		return nil, err
	}
	if err := j.sweep(); err != nil {
		return nil, err
	}
	if err := j.inOrder(); err != nil {
		return nil, err
	}
	if h.worked.again != nil {
		return nil, h.worked.again
	}
	return j, j.count(last)
}

type judge struct {
	h     *history
	byRev map[uint64]*op   // writes that happened
	byKey map[string][]*op // of these, in order
	lost  map[string][]*op // writes that nobody has heard of again, whose values expire
}

// place finds the revisions of writes, from what was acknowledged and what was read.
func (j *judge) place() error {
	byID := map[string]*op{}
	for _, o := range j.h.ops {
		if o.write {
			byID[o.value] = o
		}
	}
	put := func(w *op, rev uint64, by *op) error {
		if old := j.byRev[rev]; old != nil && old != w {
			return broken([]*op{old, old.seen, w, by}, "%s: revision %d is of two writes: the histories differ", j.h.bucket, rev)
		}
		if w.rev != 0 && w.rev != rev {
			return broken([]*op{w, w.seen, by}, "%s: a write has two revisions, %d and %d", j.h.bucket, w.rev, rev)
		}
		if w.rev == 0 {
			w.rev, w.seen, j.byRev[rev] = rev, by, w
		}
		return nil
	}
	putAll := func(w *op, rev uint64, by *op) error {
		if w.batch == nil || w.rev == rev {
			return put(w, rev, by)
		}
		for _, o := range w.batch { // If one was written, all were, right behind each other.
			if err := put(o, rev+uint64(o.nth)-uint64(w.nth), by); err != nil {
				return err
			}
		}
		return nil
	}
	for _, o := range j.h.ops {
		if o.err != nil || o.end == 0 || o.got.rev == 0 {
			continue
		}
		if o.write {
			if err := putAll(o, o.got.rev, o); err != nil {
				return err
			}
			continue
		}
		for _, f := range o.read() {
			if f.rev == 0 {
				continue
			}
			w := byID[f.value]
			if w == nil || w.key != f.key || w.marker != f.op {
				return broken([]*op{o, w}, "%s: what was read was never written", j.h.bucket)
			}
			if errors.Is(w.err, errRefused) {
				return broken([]*op{w, o}, "%s: a write was refused for certain and is there", j.h.bucket)
			}
			if err := putAll(w, f.rev, o); err != nil {
				return err
			}
		}
	}
	for _, o := range j.h.ops {
		if o.write && o.end == 0 && o.rev == 0 && o.ttl > 0 {
			j.lost[o.key] = append(j.lost[o.key], o)
		}
	}
	for _, w := range j.byRev {
		j.byKey[w.key] = append(j.byKey[w.key], w)
	}
	for _, all := range j.byKey {
		slices.SortFunc(all, func(a, b *op) int { return cmp.Compare(a.rev, b.rev) })
	}
	return nil
}

// overlooked is the last write of a key up to a place if it comes after a revision and cannot have expired at a time; else
// nil.
func (j *judge) overlooked(key string, rev, upTo uint64, at time.Time) *op {
	all := j.byKey[key]
	i, found := slices.BinarySearchFunc(all, upTo, func(o *op, rev uint64) int { return cmp.Compare(o.rev, rev) })
	if !found {
		i--
	}
	expired := func(o *op) bool { return j.h.mayExpire(o, at) }
	if i < 0 || all[i].rev <= rev || expired(all[i]) || slices.ContainsFunc(j.lost[key], expired) {
		return nil // Who has taken the place of a write, and expired, may be one that nobody has heard of again.
	}
	return all[i]
}

// replacedAndExpired reports whether a read may have found nothing because a write above the known revision replaced the
// key's value and then expired. Only a watcher may have seen that write, so it did not raise the known revision.
func (j *judge) replacedAndExpired(found had, known uint64, read *op) bool {
	return found.rev == 0 && slices.ContainsFunc(j.byKey[found.key], func(w *op) bool {
		return w.rev > known && w.begin < read.end && j.h.mayExpire(w, read.to)
	})
}

// mayExpire reports whether what was written may be gone by a time, since it was to live so long only. Where clocks are
// wrong that may be at any time.
func (h *history) mayExpire(w *op, at time.Time) bool {
	return w.ttl > 0 && (!h.clocks || !at.Before(w.from.Add(w.ttl)))
}

// sweep goes through the history in its order.
func (j *judge) sweep() error {
	type event struct {
		at int
		o  *op
	}
	events := make([]event, 0, 2*len(j.h.ops))
	for _, o := range j.h.ops {
		events = append(events, event{o.begin, o})
		if o.end != 0 {
			events = append(events, event{o.end, o})
		}
	}
	slices.SortFunc(events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
	var known uint64 // the place at which the bucket stands at least
	var by *op       // who has learned it
	for _, e := range events {
		o := e.o
		if e.at == o.begin {
			o.least = int(known)
			if o.write && o.rev != 0 && o.rev <= known {
				return broken([]*op{by, o}, "%s: revision %d was known, and a write that began later got %d", j.h.bucket, known, o.rev)
			}
			continue
		}
		at, err := j.end(o, by)
		if err != nil {
			return err
		}
		if at > known {
			known, by = at, o
		}
	}
	return nil
}

// end judges the answer to an operation and tells which place it shows the bucket to be at, at least.
func (j *judge) end(o *op, by *op) (at uint64, err error) {
	least := uint64(o.least)
	switch {
	case o.write && o.err == nil:
		if o.expect >= 0 {
			if n := j.overlooked(o.key, uint64(o.expect), o.rev-1, o.to); n != nil {
				return 0, broken([]*op{o, n}, "%s: a write on condition was done although the key was written since", j.h.bucket)
			}
		}
		return j.through(o.rev), nil
	case o.err != nil || o.old:
		return j.through(o.got.rev), nil
	}
	at = max(j.through(o.got.rev), least)
	for _, f := range o.read() {
		if n := j.overlooked(f.key, f.rev, at, o.to); n != nil && !j.replacedAndExpired(f, at, o) {
			return 0, broken([]*op{n, n.seen, by, o}, "%s: a stale read: revision %d was known and %s is at %d since then", j.h.bucket, at, f.key, n.rev)
		}
	}
	return at, nil
}

// through is the revision at which a bucket stands at least if one is there: that of the last write that happened together with it.
func (j *judge) through(rev uint64) uint64 {
	if w := j.byRev[rev]; w != nil && w.batch != nil {
		return w.batch[len(w.batch)-1].rev
	}
	return rev
}

// clockRevisionMin is below the simulated time in microseconds, and above any other jump of revisions.
const clockRevisionMin = 1e14

// firstIssued returns 1, or the lowest known revision of a memory bucket that started at the clock's time. Such a bucket
// never issued the revisions below its start, and rightly refuses to resume after them.
func (h *history) firstIssued() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	lowest := h.high
	for _, o := range h.ops {
		if o.err == nil && o.got.rev != 0 {
			lowest = min(lowest, o.got.rev)
		}
	}
	if lowest > clockRevisionMin {
		return lowest
	}
	return 1
}

// count finds writes that nobody has seen and that cannot have been: each revision belongs to a write, and only those
// whose outcome is unknown may have one that was not seen.
func (j *judge) count(last uint64) error {
	if last == 0 {
		return nil // It is not known.
	}
	// A server that has restarted since a memory bucket was created cannot know that it never had a write, so the bucket
	// may start at the clock's time. A jump after a known write is still reported.
	if lowest := slices.Min(append(slices.Collect(maps.Keys(j.byRev)), last+1)); lowest > clockRevisionMin {
		last -= lowest - 1
	}
	open := uint64(0)
	for _, o := range j.h.ops {
		if o.write && o.end == 0 && o.rev == 0 {
			open++
		}
	}
	if unseen := last - uint64(len(j.byRev)); unseen > open {
		return broken(nil, "%s is at revision %d with %d known writes: %d more than %d unanswered ones", j.h.bucket, last, len(j.byRev), unseen, open)
	}
	return nil
}

// interval is when a read began and ended. A value whose time ends within it may be found or not.
type interval struct{ from, to time.Time }

// holds compares what a server holds in the end with what follows from the history, after place.
func (j *judge) holds(server string, found map[string][]entry, at interval) error {
	for key, all := range j.byKey {
		if strings.HasPrefix(key, mortal) {
			if err := j.holdsMortal(server, key, found[key], at); err != nil {
				return err
			}
			continue
		}
		var want []*op
		for _, w := range all {
			if w.marker == "PURGE" {
				want = nil
			}
			want = append(want, w)
		}
		want = want[max(0, len(want)-j.h.keep):]
		got := found[key]
		for i := range max(len(want), len(got)) {
			switch {
			case i >= len(got):
				return broken([]*op{want[i], want[i].seen}, "%s at %s: %s lacks revision %d: it holds %v", j.h.bucket, server, key, want[i].rev, got)
			case i >= len(want) || got[i].rev != want[i].rev:
				return broken(want, "%s at %s: %s holds %v", j.h.bucket, server, key, got)
			}
		}
	}
	return nil
}

// holdsMortal is holds for a key with values that expire. What came before them may be there or not.
func (j *judge) holdsMortal(server, key string, got []entry, at interval) error {
	var last uint64
	for _, e := range got {
		last = e.rev
		w := j.byRev[e.rev]
		if j.h.clocks && w.ttl > 0 && w.err == nil && at.from.After(w.to.Add(w.ttl+expiryTime)) {
			return broken([]*op{w}, "%s at %s: %s should have expired", j.h.bucket, server, key)
		}
	}
	if n := j.overlooked(key, last, math.MaxUint64, at.to); n != nil {
		return broken([]*op{n, n.seen}, "%s at %s: %s lacks revision %d: it holds %v", j.h.bucket, server, key, n.rev, got)
	}
	return nil
}

// expiryTime is for how long a value may be there after its time, when all is well.
const expiryTime = 5 * time.Second
