package stream

import (
	"cmp"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Weighed is a revision and its size.
type Weighed struct {
	Seq uint64 // 0 for one that is stored already
	Usage
}

// Revisions returns the sizes of a key's stored revisions, oldest first. Any goroutine may call it.
func (s *Stream) Revisions(subj string) (all []Weighed, err error) {
	failed := s.View(func(r storage.Reader) { all, err = s.allowance.Load().revisions(r, s.Config(), subj) })
	return all, cmp.Or(err, failed)
}

func (w *allowance) revisions(r storage.Reader, c *api.StreamConfig, subj string) (all []Weighed, err error) {
	r.SubjectSeqs(subj, 0, func(seq uint64) bool {
		var m storage.Message
		m, err = r.Load(seq)
		all = append(all, Weighed{Usage: w.weigh(c, &m)})
		return err == nil
	})
	return all, err
}

// Forecast computes the size that a bucket will have after a series of messages.
type Forecast struct {
	Config *api.StreamConfig
	Stored func(subj string) ([]Weighed, error) // a key's revisions before the first message; nil if there are none

	Total Usage
	Keys  map[string][]Weighed // the revisions of the keys that were written, oldest first
}

// Add applies a message, and returns the size of the revision that was its key's newest.
func (f *Forecast) Add(m *storage.Message, size Usage) (replaced Usage, err error) {
	h := ParseHeader(m.Header)
	rollup := f.Config.AllowRollup && len(h.Rollup) > 0
	if rollup && h.RollsUpAll() {
		f.Total, f.Keys, f.Stored = Usage{}, nil, nil
	}
	history, known := f.Keys[m.Subject]
	if !known && f.Stored != nil {
		history, err = f.Stored(m.Subject)
	}
	if len(history) > 0 {
		replaced = history[len(history)-1].Usage
	}
	keep := f.Config.MaxMsgsPerSubject
	if rollup {
		keep = 1
	}
	history, f.Total = append(history, Weighed{m.Seq, size}), f.Total.Plus(size)
	for keep > 0 && int64(len(history)) > keep {
		history, f.Total = history[1:], f.Total.Minus(history[0].Usage)
	}
	if f.Keys == nil {
		f.Keys = make(map[string][]Weighed)
	}
	f.Keys[m.Subject] = history
	return replaced, err
}
