package stream

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// filterCheckMax bounds the entries that a check of a filter examines. It decides verdicts, so it must not change.
const filterCheckMax = 4096

// NoPutsAfter returns the revision in a condition of the form api.NoPutsAfter.
func NoPutsAfter(condition []byte) (revision uint64, ok bool) {
	digits, ok := bytes.CutPrefix(condition, []byte(api.NoPutsAfter))
	if !ok {
		return 0, false
	}
	return parseUint(digits)
}

// checkNoPuts sets r.Err unless the keys of a filter satisfy api.NoPutsAfter.
func (a *apply) checkNoPuts(filter string, after uint64, r *Result) error {
	filters := []string{filter}
	for examined := 0; after < a.tx.State().LastSeq; examined++ {
		seq, name, found := a.tx.NextSeq(filters, after+1)
		if !found {
			break
		}
		plain, err := a.isPlainValue(name, seq)
		if err != nil {
			return err
		}
		if plain || examined == filterCheckMax {
			r.Err = api.ErrWrongLastSequence.With(seq)
			break
		}
		after = seq
	}
	return nil
}

// isPlainValue reports whether an entry is the current value of its key, and belongs to no lease, session or lock.
func (a *apply) isPlainValue(name string, seq uint64) (bool, error) {
	if state, _ := a.tx.Subject(name); state.Last != seq || strings.Contains(name, "._cleat.") {
		return false, nil
	}
	m, err := a.tx.Load(seq)
	if err != nil {
		return false, fmt.Errorf("stream: load message %d: %w", seq, err)
	}
	leased := slices.ContainsFunc(api.LeaseHeaders, func(h string) bool { return len(header.Get(m.Header, h)) > 0 })
	return !leased && !header.IsMarker(m.Header), nil
}
