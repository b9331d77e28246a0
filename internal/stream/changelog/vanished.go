package changelog

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// auxVanished holds a Vanished, as one uvarint for each slot.
const auxVanished = "vanished"

// Vanished holds the highest revisions that have left a bucket other than by an overwrite: by expiry, purge or
// compaction. A later revision is either stored or has a stored successor, so the current keys show whether a watcher
// has missed it. It is replicated state.
//
// Keys share a slot by a hash of their first token, so that sessions that keep expiring rarely affect the watchers of
// another prefix.
type Vanished [64]uint64

// firstToken returns the first token of the key in a bucket's subject or filter, or "" if it has no key.
func firstToken(subj string) string {
	_, subj, _ = strings.Cut(subj, ".")
	_, subj, _ = strings.Cut(subj, ".")
	subj, _, _ = strings.Cut(subj, ".")
	return subj
}

func (v *Vanished) slot(token string) *uint64 {
	return &v[crc32.ChecksumIEEE([]byte(token))%uint32(len(v))]
}

// VanishedThrough returns the state in which any revision up to last may have vanished.
func VanishedThrough(last uint64) *Vanished {
	v := new(Vanished)
	for i := range v {
		v[i] = last
	}
	return v
}

// Add records a revision.
func (v *Vanished) Add(subj string, seq uint64) {
	slot := v.slot(firstToken(subj))
	*slot = max(*slot, seq)
}

// Highest returns an upper bound of the vanished revisions that match the filters.
func (v *Vanished) Highest(filters []string) (seq uint64) {
	include, _ := subject.SplitFilters(filters)
	if len(include) == 0 {
		return slices.Max(v[:])
	}
	for _, filter := range include {
		token := firstToken(filter)
		if token == "" || subject.HasWildcard(token) {
			return slices.Max(v[:])
		}
		seq = max(seq, *v.slot(token))
	}
	return seq
}

// Save stores v, or deletes the record if v is nil.
func (v *Vanished) Save(tx storage.Tx) {
	if v == nil {
		tx.DeleteAux(auxVanished)
		return
	}
	b := make([]byte, 0, 4*len(v))
	for _, seq := range v {
		b = binary.AppendUvarint(b, seq)
	}
	tx.SetAux(auxVanished, b)
}

// LoadVanished returns nil unless the stream has a valid record.
func LoadVanished(r storage.Reader) *Vanished {
	b, ok := r.Aux(auxVanished)
	if !ok {
		return nil
	}
	d, v := fields.Reader{B: b}, new(Vanished)
	for i := range v {
		v[i] = d.Uvarint()
	}
	if d.Bad {
		return nil
	}
	return v
}
