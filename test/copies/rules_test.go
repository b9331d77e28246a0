package copies

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// rule compares one key of a copy with its origin. The quotations in this file are from the manual.
type rule func(name string, want, got key) error

// clockSlack covers the rounding of remaining times, and the offset between a bucket's clock and the test's.
const clockSlack = 250 * time.Millisecond

func sameValue(want, got key) error {
	switch {
	case want.value == got.value:
		return nil
	case got.value == "":
		return errors.New("a live key is missing")
	case want.value == "":
		return errors.New("a key that has ended is live")
	}
	return errors.New("the value differs")
}

// sameDeadline lets the copy's deadline be later by up to delay.
func sameDeadline(want, got deadline, delay time.Duration) error {
	// locks.md: "A restore or promotion recreates the leases that have keys", and a lease's TTL restarts on another server.
	if want.expiry == "lease" && got.expiry == "lease" {
		return nil
	}
	if want.latest.IsZero() && want.expiry != got.expiry ||
		got.latest.Before(want.earliest.Add(-clockSlack)) || got.earliest.After(want.latest.Add(delay+clockSlack)) {
		return errors.New("the deadline differs")
	}
	return nil
}

func (o *oracle) sameHistory(want, got key) error {
	// buckets.md: with --compact-after, "the server removes markers of that age and their keys' history". It does not say
	// how soon.
	if want.value == "" && isShort(o.CompactAfter) {
		return nil
	}
	// A recreated lease ends later, so the key's TTL may end it first.
	late := func(r *revision) bool { return r.isServerMarker() && r.Time.After(o.since) }
	if slices.ContainsFunc(slices.Concat(want.history, got.history), func(r *revision) bool { return late(r) && r.isLeased() }) {
		return nil
	}
	// Each side writes its own markers for the keys that end after the copy was taken.
	a, b := slices.DeleteFunc(slices.Clone(want.history), late), slices.DeleteFunc(slices.Clone(got.history), late)
	if len(a) > len(b) {
		return errors.New("the history is shorter")
	}
	if len(a) < len(b) {
		return errors.New("the history is longer")
	}
	for i := range a {
		if a[i].Seq != b[i].Seq || !a[i].Time.Equal(b[i].Time) || !bytes.Equal(a[i].Data, b[i].Data) {
			return errors.New("the history differs")
		}
		if !reflect.DeepEqual(content(a[i]), content(b[i])) {
			return errors.New("the headers differ")
		}
	}
	return nil
}

// content returns a revision's headers, without the conditions of its write.
func content(r *revision) map[string][]string {
	headers := make(map[string][]string)
	for name, values := range r.header {
		if !strings.HasPrefix(name, "Nats-Expected-") {
			headers[name] = values
		}
	}
	return headers
}

// mayHaveEvicted reports whether the origin's own markers may have pushed out revisions after the copy was taken.
func (o *oracle) mayHaveEvicted() bool {
	return o.evicts() && o.State.LastSeq != o.lastSeq && o.State.FirstSeq != o.firstSeq
}

// withoutEvicted drops those revisions.
func (o *oracle) withoutEvicted(got key) key {
	if !o.mayHaveEvicted() {
		return got
	}
	got.history = slices.DeleteFunc(slices.Clone(got.history), func(r *revision) bool {
		return r.Seq < o.State.FirstSeq && r.Seq >= o.firstSeq
	})
	if len(got.history) == 0 {
		return key{}
	}
	return got
}

// identical is the rule for restores and migrations.
func (o *oracle) identical(_ string, want, got key) error {
	got = o.withoutEvicted(got)
	return cmp.Or(sameValue(want, got), sameDeadline(want.deadline, got.deadline, 0), o.sameHistory(want, got))
}

// mirrored is the rule for mirrors. keys.md: the remaining time is "unknown ... for a key that a mirror or source has
// copied".
func (o *oracle) mirrored(name string, want, got key) error {
	if got.deadline.expiry == "unknown" {
		got.deadline = want.deadline
	}
	return o.promoted(name, want, got)
}

// promoted is the rule for a bucket that was a mirror. Its histories may start at other revisions than the origin's.
func (o *oracle) promoted(name string, want, got key) error {
	// leafnodes.md: a mirror "skips a value that is too large". It reports that only until the key gets one that fits.
	if o.lowered && o.MaxValue > 0 && len(want.history) > 0 {
		newest := want.newest()
		want.history = slices.DeleteFunc(slices.Clone(want.history), func(r *revision) bool {
			return r != newest && len(r.Data) > o.MaxValue &&
				!slices.ContainsFunc(got.history, func(kept *revision) bool { return kept.Seq == r.Seq })
		})
	}
	// leafnodes.md: "If room is short, it also omits deleted keys that it never had."
	if o.lowered && o.MaxBytes > 0 && want.value == "" && len(got.history) == 0 {
		return nil
	}
	if len(want.history) == 0 || len(got.history) == 0 {
		return o.identical(name, want, got)
	}
	first, kept := want.history[0], got.history[0]
	// leafnodes.md: "A mirror's own limits decide how many older revisions of a key it keeps." That excuses neither an
	// expired nor a purged one.
	got.history = slices.DeleteFunc(slices.Clone(got.history), func(r *revision) bool {
		return r.Seq < first.Seq && !isShort(ttlOf(r.header)) && first.header.Get("Nats-Rollup") == "" && r.Time.After(o.purged[name])
	})
	// "If it learns of a renewal only after that deadline, the key returns without its history."
	want.history = slices.DeleteFunc(slices.Clone(want.history), func(r *revision) bool {
		renewed := func(w briefWrite) bool { return w.key == name && w.answered.After(r.Time) && w.sent.Before(kept.Time) }
		return r.Seq < kept.Seq && (o.hadShortTTL || slices.ContainsFunc(o.brief, renewed))
	})
	return o.identical(name, want, got)
}

// moved is the rule for a promoted mirror from another domain. leafnodes.md: its keys "get new revisions, and lose their
// history".
func (o *oracle) moved(_ string, want, got key) error {
	if len(want.history) == 0 && o.mayHaveEvicted() {
		return nil
	}
	return cmp.Or(sameValue(want, got), sameDeadline(want.deadline, got.deadline, 0))
}

// sourced is the rule for sources. leafnodes.md: a source "keeps the key" that "expires or is purged without a
// marker".
func (o *oracle) sourced(name string, want, got key) error {
	if len(want.history) == 0 && !o.deleted[name] {
		return nil
	}
	return sameValue(want, got)
}

// continued is the rule for the restore of a source, whose live state is source. backup.md: "Sources continue where they
// were", so what arrived after the backup gets other revisions.
func (o *oracle) continued(source *reading) rule {
	return func(name string, want, got key) error {
		held := source.keys[name]
		// If a value is evicted just after its deadline, only the restored origin writes its marker.
		if o.evicts() && len(want.history) == 0 && held.value != "" && isShort(ttlOf(held.newest().header)) &&
			len(got.history) > 0 && got.newest().isServerMarker() {
			return nil
		}
		if held.value != "" && held.newest().Time.Before(o.since) {
			if err := cmp.Or(sameValue(held, got), sameDeadline(held.deadline, got.deadline, 0), o.sameHistory(held, got)); err != nil {
				return fmt.Errorf("%w\n\tsource: %s", err, held)
			}
		}
		return o.sourced(name, want, got)
	}
}

// mayStayFull reports whether a follower says that it is full, and cannot recover by itself although it has its origin's
// size limit.
func (o *oracle) mayStayFull(got *reading) bool {
	if !got.link().full() {
		return false
	}
	// An origin keeps what it took before its limit was lowered. During an edit, a follower also keeps more revisions.
	if c := &got.Config; o.lowered && (int64(o.State.Bytes) > c.MaxBytes || c.MaxMsgsPerSubject > o.Config.MaxMsgsPerSubject) {
		return true
	}
	// leafnodes.md: a source "keeps the key" that "expires or is purged without a marker".
	for name, held := range got.keys {
		if len(got.Sources) > 0 && o.hasDropped(name, held) {
			return true
		}
	}
	return false
}

// hasDropped reports whether a source holds a revision that has left its origin other than by an overwrite.
func (o *oracle) hasDropped(name string, held key) bool {
	stored := o.keys[name].history
	var stream string
	var oldest uint64
	_, err := fmt.Sscan(held.history[0].header.Get("Nats-Stream-Source"), &stream, &oldest)
	if err != nil || len(stored) > 0 && stored[0].Seq <= oldest {
		return false
	}
	return len(stored) < o.History || o.mayHaveExpired(name) || o.evicted || !o.purged[name].IsZero()
}

// reportsMissedDelete reports whether a source warns that it may keep a key. backup.md: a source that was lagging "can miss
// deletes" of a restored origin.
func (o *oracle) reportsMissedDelete(name string, got *reading) bool {
	return o.restored && len(o.keys[name].history) == 0 && !got.link().Missed.Deletes.IsZero()
}

// watched is the rule for the value that a watch has last shown of a key. watches.md: a watch "is notified of an expiry only
// if the bucket has --marker-ttl", and warns "if a delete may be missing".
func (o *oracle) watched(name string, want key, got watchedValue) error {
	silent := !o.deleted[name] && (o.unmarked && o.mayHaveExpired(name) || o.evicted || !o.purged[name].IsZero())
	if len(want.history) == 0 && (silent || got.doubted) {
		return nil
	}
	return sameValue(want, key{value: got.value})
}

// rolledBack is the rule for a rollback from the state before, which began at the given time and printed out. It follows
// the table in undo.md.
func (o *oracle) rolledBack(before *oracle, began time.Time, out string) rule {
	took := time.Since(began)
	return func(name string, want, got key) error {
		was := before.keys[name]
		if strings.Contains(out, "skipping "+name+":") {
			// "the key is skipped and reported" if it belongs to a lease, or its earlier value has expired.
			// So is a purged key, unless the filter is narrower than ">".
			purged := strings.Contains(out, "skipping "+name+": purged")
			leased := want.value != "" && (want.newest().isLeased() || was.deadline.expiry == "lease")
			if want.value != "" && !leased && !purged && !isShort(before.TTL) {
				return fmt.Errorf("it was skipped without a reason\n%s", out)
			}
			return sameValue(was, got)
		}
		if len(want.history) == 0 && o.mayHaveEvicted() {
			return nil
		}
		// Only "the bucket's current" TTL counts. The oracle has settled, so it lacks values that an earlier one was about to end.
		if want.value == "" && isShort(o.TTL) && !isShort(before.TTL) && !o.deleted[name] {
			return nil
		}
		// A counter can return to an earlier value that has expired since. The key is left alone, but counts as equal, not skipped.
		if strings.HasPrefix(name, "n.") && want.value == "" && got.value == was.value && o.mayHaveExpired(name) {
			return nil
		}
		// "It restores values, not their headers", so a key that has its earlier value is not written.
		if err := sameValue(want, got); err != nil || want.value == "" || want.value == was.value {
			return err
		}
		// A value with a per-key TTL "keeps its deadline, rounded up to a second". For others, "the bucket's own TTL starts again".
		written, timed := began, ttlOf(want.newest().header) > 0
		if timed {
			written = want.newest().Time
		}
		end := deadlineOf(want.newest(), written, before.TTL)
		return sameDeadline(end, got.deadline, time.Second+took)
	}
}

// deadlineOf computes a deadline for which no server can be asked. keys.md: "The bucket's TTL also ends a key whose own
// TTL is longer".
func deadlineOf(r *revision, written time.Time, bucketTTL time.Duration) deadline {
	ttl, never := r.ttl()
	own, aged := r.Time.Add(ttl.Truncate(time.Second)), written.Add(bucketTTL)
	switch {
	case ttl > 0 && (bucketTTL == 0 || own.Before(aged)):
		return deadline{"key_ttl", own, own}
	case bucketTTL > 0 && !never:
		return deadline{"bucket_ttl", aged, aged}
	}
	return deadline{expiry: "never"}
}
