package stream

import (
	"bytes"
	"io"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// slowState is a snapshot that arrives in two pieces; between is called before the second.
type slowState struct {
	first, second io.Reader
	between       func()
}

func (s *slowState) Read(b []byte) (int, error) {
	n, err := s.first.Read(b)
	if err != io.EOF {
		return n, err
	}
	if s.between != nil {
		s.between()
		s.between = nil
	}
	return s.second.Read(b)
}

// Installing a large snapshot can take long. A concurrent reader must see the old state without waiting, because the
// watchers of all streams share a few workers.
func TestViewsGoOnWhileAStateIsInstalled(t *testing.T) {
	from, to := newWorld(t), newWorld(t)
	for _, w := range []*world{from, to} {
		w.configure(`{}`)
	}
	from.apply(AppendPublish(nil, "a.b", nil, []byte("v")))
	var state bytes.Buffer
	if _, err := from.s.WriteSnapshot(&state); err != nil {
		t.Fatal(err)
	}
	half := state.Len() / 2
	seen := false
	err := installSnapshot(to.s, &slowState{
		first: bytes.NewReader(state.Bytes()[:half]), second: bytes.NewReader(state.Bytes()[half:]),
		between: func() {
			if seen = to.s.mu.TryRLock(); seen {
				to.s.mu.RUnlock()
			}
			if n := to.engine.State().Msgs; n != 0 {
				t.Errorf("%d messages before the state was whole", n)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if !seen {
		t.Error("a view would have waited for the state")
	}
	if err := to.s.View(func(r storage.Reader) {
		if n := r.State().Msgs; n != 1 {
			t.Errorf("%d messages", n)
		}
	}); err != nil {
		t.Fatal(err)
	}
	to.counter.check(to.engine)
}

// installSnapshot stages and installs a snapshot, as a server that receives one does.
func installSnapshot(m *Stream, r io.Reader) error {
	staged, err := m.StageSnapshot(r)
	if err != nil {
		return err
	}
	return m.InstallStaged(staged)
}
