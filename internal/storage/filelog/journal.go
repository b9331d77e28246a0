package filelog

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

const (
	changeBytes = 40 // the memory of a change

	unsortedMax = 32 // the newest changes, which a reader searches one by one
	runGrowth   = 4  // each run is more than this many times as long as the next newer one
)

type changeKind uint8

const (
	changeDelete changeKind = iota
	changeCopy              // the value is the message at the location, encoded with the note
	changeSet               // the value is journal.values[after]
)

// change is a deferred change of the record below storage.AuxBulk that has the number seq. It has no pointers, so the
// garbage collector skips a journal.
type change struct {
	seq     uint64
	after   uint64
	removed int64
	at      index.Loc
	kind    changeKind
	flags   uint8
}

// journal is a view's list of deferred changes; see deferred.go. Later views append to the same arrays.
//
// A writer only appends. Readers sort what they need, and leave the result for each other.
type journal struct {
	changes   []change // oldest first
	values    [][]byte
	encode    storage.CopyEncoder
	bytes     int64 // of the changes and the values that they stand for
	committed int   // the changes after these belong to an open transaction

	sorted *atomic.Pointer[run] // for this view or transaction
	shared *atomic.Pointer[run] // for all views of this journal; it covers only committed changes
}

// run has the last change of each record in a part of a journal, by ascending number. It never changes.
type run struct {
	slots []slot
	end   int  // the part starts at older.end
	older *run // nil for the first part
}

// slot is a sort key and a position in some list.
type slot struct {
	key uint64
	at  int
}

func (j *journal) empty() bool { return len(j.changes) == 0 }

// add appends a change. value is that of a changeSet, and must not be modified afterwards.
func (j *journal) add(c change, value []byte) {
	if j.empty() {
		j.shared = new(atomic.Pointer[run])
	}
	if len(j.changes) == j.committed {
		j.sorted = new(atomic.Pointer[run])
	}
	if len(j.changes) == cap(j.changes) { // append would grow a long list by only a quarter at a time.
		j.changes = slices.Grow(j.changes, len(j.changes))
	}
	if c.kind == changeSet {
		c.after, j.values = uint64(len(j.values)), append(j.values, value)
	}
	j.changes = append(j.changes, c)
	j.bytes += changeBytes + int64(c.at.Len) + int64(len(value))
}

// from returns a new journal without the first n changes.
func (j *journal) from(n int) journal {
	rest := journal{encode: j.encode}
	for _, c := range j.changes[n:] {
		var value []byte
		if c.kind == changeSet {
			value = j.values[c.after]
		}
		rest.add(c, value)
	}
	return rest
}

// find returns the last change of a record, or nil.
func (j *journal) find(seq uint64) *change {
	if c := j.seek(seq); c != nil && c.seq == seq {
		return c
	}
	return nil
}

// seek returns the last change of the first record at or above from that has one, or nil.
func (j *journal) seek(from uint64) (found *change) {
	if j.empty() {
		return nil
	}
	newest := j.runs()
	for i := len(j.changes) - 1; i >= newest.covered(); i-- {
		if c := &j.changes[i]; c.seq >= from && (found == nil || c.seq < found.seq) {
			found = c
		}
	}
	for r := newest; r != nil; r = r.older {
		if i := searchSlots(r.slots, from); i < len(r.slots) && (found == nil || r.slots[i].key < found.seq) {
			found = &j.changes[r.slots[i].at]
		}
	}
	return found
}

// runs returns the newest of the runs that cover all changes but at most unsortedMax.
func (j *journal) runs() *run {
	r := j.sorted.Load()
	if len(j.changes)-r.covered() <= unsortedMax {
		return r
	}
	if r == nil {
		latest := j.shared.Load()
		for r = latest; r.covered() > j.committed; {
			r = r.older
		}
		if r = r.extend(j.changes[:j.committed]); r.covered() > latest.covered() {
			j.shared.CompareAndSwap(latest, r)
		}
	}
	r = r.extend(j.changes)
	j.sorted.Store(r)
	return r
}

// covered returns the number of changes in r and the older runs. r may be nil.
func (r *run) covered() int {
	if r == nil {
		return 0
	}
	return r.end
}

// extend adds a run for the changes after r, unless they are few. r may be nil.
func (r *run) extend(changes []change) *run {
	if len(changes)-r.covered() <= unsortedMax {
		return r
	}
	slots := lastChanges(changes, r.covered())
	for ; r != nil && len(r.slots) <= runGrowth*len(slots); r = r.older {
		slots = mergeSlots(r.slots, slots)
	}
	return &run{slots, len(changes), r}
}

// lastChanges returns the last change of each record from a position on, by ascending number.
func lastChanges(changes []change, from int) []slot {
	slots := make([]slot, len(changes)-from)
	for i := range slots {
		slots[i] = slot{changes[from+i].seq, from + i}
	}
	slots, _ = sortSlots(slots, nil)
	last := slots[:0]
	for i, s := range slots {
		if i+1 == len(slots) || slots[i+1].key != s.key {
			last = append(last, s)
		}
	}
	return last
}

// sortSlots is a stable radix sort. It may grow spare, and returns the result in either array.
func sortSlots(slots, spare []slot) (sorted, spareOut []slot) {
	const digitBits, digitMask, radixMin = 10, 1<<10 - 1, 64
	if len(slots) < radixMin {
		slices.SortStableFunc(slots, func(a, b slot) int { return cmp.Compare(a.key, b.key) })
		return slots, spare
	}
	var differ uint64
	for _, s := range slots {
		differ |= s.key ^ slots[0].key
	}
	spare = slices.Grow(spare[:0], len(slots))[:len(slots)]
	for shift := 0; differ>>shift != 0; shift += digitBits {
		for differ>>shift&1 == 0 {
			shift++
		}
		var starts [1 << digitBits]int
		for _, s := range slots {
			starts[s.key>>shift&digitMask]++
		}
		sum := 0
		for digit, n := range starts {
			starts[digit], sum = sum, sum+n
		}
		for _, s := range slots {
			start := &starts[s.key>>shift&digitMask]
			spare[*start] = s
			*start++
		}
		slots, spare = spare, slots
	}
	return slots, spare
}

// mergeSlots merges two sorted lists. Of two slots with the same key, it keeps the newer one.
func mergeSlots(older, newer []slot) []slot {
	merged := make([]slot, 0, len(older)+len(newer))
	for _, s := range newer {
		for ; len(older) > 0 && older[0].key <= s.key; older = older[1:] {
			if older[0].key < s.key {
				merged = append(merged, older[0])
			}
		}
		merged = append(merged, s)
	}
	return append(merged, older...)
}

// searchSlots returns the position of the first slot whose key is at least key.
func searchSlots(slots []slot, key uint64) int {
	low, high := 0, len(slots)
	for low < high {
		if middle := (low + high) / 2; slots[middle].key < key {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low
}
