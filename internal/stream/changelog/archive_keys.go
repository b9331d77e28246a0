package changelog

import (
	"math"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// A key's retained records are found in two ways: through the key index, and through links. A record that was replaced
// by the key's next revision is linked instead of indexed, which saves a write for most puts. The removal queue leads
// from that next revision back to the record. The next revision is still in the engine or was removed later, so
// trimming the oldest records never breaks a chain.
//
//	indexed    linked    linked    indexed    linked    in the engine
//	   3         9   <--   12  <--    20         31  <--     40
//
// One record in eight is indexed anyway, so that a read of an old revision need not follow the whole chain.

// isAnchor reports whether a record is among the one in eight that are always indexed. It hashes the revision instead
// of taking every eighth one, because keys are often written in a fixed rotation.
func isAnchor(seq uint64) bool { return seq*0x9e3779b97f4a7c15>>61 == 0 }

// anchorScanMax is the number of index entries that indexedAbove scans before it bisects.
const anchorScanMax = 16

// history calls fn for a key's records at or below a revision, newest first, until it returns false. fn may write.
func (a *Archive) history(subj string, upTo uint64, fn func(*Record) bool) {
	prefix := keyPrefix(subj)
	link, indexed := a.firstLink(subj, upTo), a.indexed(prefix, upTo)
	for seq := max(link, indexed); seq != 0; seq = max(link, indexed) {
		if rec, ok := a.record(seq); !ok || !fn(&rec) {
			return
		}
		if seq == indexed {
			indexed = a.indexed(prefix, seq-1)
		}
		if seq == link || link == 0 {
			link = a.displacedBy(seq)
		}
	}
}

// firstLink returns the revision at which to start walking back through a key's linked records, or 0 if there is none.
// That is the newest linked record at or below upTo whose replacement is above upTo or still in the storage engine.
func (a *Archive) firstLink(subj string, upTo uint64) uint64 {
	if !a.Linked {
		return 0
	}
	start := uint64(math.MaxUint64)
	if st, ok := a.r.Subject(subj); ok {
		start = st.First
	}
	if start > upTo {
		start = a.indexedAbove(keyPrefix(subj), upTo, start)
	}
	link := a.displacedBy(start)
	for link > upTo {
		link = a.displacedBy(link)
	}
	return link
}

// indexed returns the newest record at or below upTo in the index of a key, or 0.
func (a *Archive) indexed(prefix string, upTo uint64) (seq uint64) {
	a.r.AuxFrom(prefix, numbered(prefix, ^upTo), func(key string, _ []byte) bool {
		seq = ^numberOf(key)
		return false
	})
	return seq
}

// indexedAbove returns a key's lowest indexed revision between floor and high (both exclusive), or high if there is
// none. It uses a binary search, because the key index can only be scanned from new to old.
func (a *Archive) indexedAbove(prefix string, floor, high uint64) uint64 {
	for low := floor; ; { // Invariant: no indexed record is in (floor, low].
		scanned := 0
		a.r.AuxFrom(prefix, numbered(prefix, ^(high-1)), func(key string, _ []byte) bool {
			seq := ^numberOf(key)
			if seq > floor {
				high, scanned = seq, scanned+1
			}
			return seq > floor && scanned < anchorScanMax
		})
		if scanned < anchorScanMax {
			return high
		}
		middle := low + (high-low)/2
		if seq := a.indexed(prefix, middle); seq > floor {
			high = seq
		} else {
			low = middle
		}
	}
}

// subjects calls fn, in byte order, for the subjects in the key index that sort after after and begin with the filter's
// literal prefix, until fn returns false. fn must check the rest of the filter, and must not write. A key that has
// only linked records is not in the index; the caller finds it in the engine.
func (a *Archive) subjects(filter, after string, fn func(subj string) bool) {
	prefix := keyPrefix(filter)
	if subject.HasWildcard(filter) {
		prefix = auxKey + escape(filter[:strings.IndexAny(filter, "*>")])
	}
	// A seek costs far more than a step, so it is used only to pass a key with many entries.
	for seek := true; seek; {
		seek = false
		entries := 0
		a.r.AuxFrom(prefix, auxKey+escape(after)+"\x01", func(key string, _ []byte) bool {
			subj := key[len(auxKey) : len(key)-9]
			if strings.IndexByte(subj, 1) >= 0 {
				subj = unescaper.Replace(subj)
			}
			if subj == after {
				entries++
				seek = entries == anchorScanMax
				return !seek
			}
			after, entries = strings.Clone(subj), 0
			return fn(after)
		})
	}
}

// In an index key, a zero byte marks the end of the subject. Zero bytes inside a subject are therefore escaped, in a
// way that preserves the sort order.
var (
	escaper   = strings.NewReplacer("\x00", "\x01\x01", "\x01", "\x01\x02")
	unescaper = strings.NewReplacer("\x01\x01", "\x00", "\x01\x02", "\x01")
)

func escape(subj string) string {
	if strings.IndexByte(subj, 0) < 0 && strings.IndexByte(subj, 1) < 0 {
		return subj
	}
	return escaper.Replace(subj)
}

func keyPrefix(subj string) string { return auxKey + escape(subj) + "\x00" }
