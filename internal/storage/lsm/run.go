package lsm

import "github.com/cockroachdb/pebble/v2"

const (
	runMin          = 8       // consecutive lookups of neighbors that start a run; random keys rarely have so many
	runSeqsApartMax = 64      // between two messages that are neighbors
	runMessageBytes = 4 << 10 // the average size from which messages share too few blocks
	runFirstProbes  = 8       // lookups that seekFirst makes during a run before it searches
)

// run serves a change's lookups of neighboring keys, such as those of a delete by filter, with one iterator.
//
// A get opens each table and searches its index again, whereas the iterator stays in its blocks. For scattered keys a get
// is faster, because it stops at the newest level that has the key.
type run struct {
	it     *pebble.Iterator // nil until the first run
	length int
}

func (r *run) active() bool { return r.length >= runMin }

// note records whether the next lookup is a neighbor of the previous one.
func (r *run) note(neighbor bool) {
	if neighbor {
		r.length++
	} else {
		r.length = 0
	}
}

// get is view.get for the view of a change.
func (r *run) get(v *view, key []byte) []byte {
	if !r.active() {
		return v.get(key)
	}
	// Without a filter, the lookup of a new subject would read a block of the last level.
	opts := pebble.IterOptions{UseL6Filters: true}
	if r.it != nil {
		r.it.SetOptions(&opts) // Makes the change's latest writes visible.
	} else {
		it, err := v.r.NewIter(&opts)
		if err != nil {
			v.fail(err)
			return nil
		}
		r.it = it
	}
	if !r.it.SeekPrefixGE(key) { // With the default comparer, a prefix is a whole key.
		v.fail(r.it.Error())
		return nil
	}
	value, err := r.it.ValueAndErr()
	v.fail(err)
	return append([]byte{}, value...)
}

// end closes the iterator.
func (r *run) end() (err error) {
	if r.it != nil {
		err = r.it.Close()
	}
	*r = run{}
	return err
}

// nearLastMessage reports whether a lookup of seq continues a run. It never does among large messages, because an
// iterator also reads the removed ones; see holes.
func (t *writing) nearLastMessage(seq uint64) bool {
	near := max(seq, t.lastLookup)-min(seq, t.lastLookup) <= runSeqsApartMax
	return near && t.st.Bytes < t.st.Msgs*runMessageBytes && t.st.holes.words == nil
}
