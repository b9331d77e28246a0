package storagetest

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/residue"
)

// sweep runs a whole sweep of an engine or a store, if it has any.
func sweep(of any) error {
	s, ok := of.(storage.Sweeper)
	if !ok {
		return nil
	}
	return finishSweep(s.BeginSweep(storage.SweepOptions{}), func() {})
}

// sweepUntilIdle is sweep for a disk that may fail. After a failed deletion, a sweep rightly waits until the next start.
func sweepUntilIdle(e storage.Engine) error {
	s, ok := e.(storage.Sweeper)
	if !ok {
		return nil
	}
	step, idle := s.BeginSweep(storage.SweepOptions{}), 0
	return finishSweep(func(space int64) (storage.SweepProgress, error) {
		p, err := step(space)
		if p.Read+p.Written == 0 {
			idle++
		}
		p.Done = p.Done || idle > 50
		return p, err
	}, func() {})
}

func beginSweep(e storage.Engine) storage.SweepStep {
	return e.(storage.Sweeper).BeginSweep(storage.SweepOptions{})
}

// waitsFor returns the reader that an error of a sweep names, or "".
func waitsFor(err error) string {
	if pinned, ok := errors.AsType[*storage.PinnedError](err); ok {
		return pinned.Reader + " of " + pinned.Engine
	}
	return ""
}

func finishSweep(step storage.SweepStep, between func()) error {
	for range 10_000 {
		p, err := step(math.MaxInt64)
		if p.Done || err != nil {
			return err
		}
		if p.Read+p.Written == 0 {
			time.Sleep(time.Millisecond) // An engine may delete files in the background.
		}
		between()
	}
	return errors.New("the sweep does not end")
}

// secrets writes and removes distinct values, as messages and as the records of a retention window.
type secrets struct {
	t       *testing.T
	rng     *rand.Rand
	issued  int
	model   *model
	removed []string
}

const secretBytes = 32

// value returns a value that compresses, and that starts with a distinct secret.
func (s *secrets) value() []byte {
	s.issued++
	return fmt.Appendf(nil, "%016x%016x%s", s.rng.Uint64(), s.rng.Uint64(), strings.Repeat("-", s.rng.IntN(3)*s.rng.IntN(900)))
}

func (s *secrets) change(e storage.Engine) {
	m := s.model
	m.applied = storage.Applied{Index: e.Applied().Index + 1, Term: 1}
	tx := begin(e)
	for range 1 + s.rng.IntN(10) {
		var err error
		key := fmt.Sprintf("%s%08d", storage.AuxBulk, s.rng.IntN(150))
		old, retained := m.aux[key]
		switch n := s.rng.IntN(10); {
		case n < 4 || len(m.msgs) == 0:
			msg := storage.Message{Seq: m.lastSeq + 1, Time: m.lastTime + 1, Subject: fmt.Sprint("k", s.issued), Data: s.value()}
			m.append(msg)
			err, retained = tx.Append(msg), false
		case n < 6:
			msg := m.msgs[s.rng.IntN(len(m.msgs))]
			old, retained = string(msg.Data), true
			m.remove(msg.Seq)
			_, err = tx.Remove(msg.Seq)
		case n < 9:
			m.aux[key] = string(s.value())
			tx.SetAux(key, []byte(m.aux[key]))
		default:
			delete(m.aux, key)
			tx.DeleteAux(key)
		}
		if err != nil {
			s.t.Fatal(err)
		}
		if retained {
			s.removed = append(s.removed, old[:secretBytes])
		}
	}
	if err := tx.Commit(m.applied); err != nil {
		s.t.Fatal(err)
	}
}

func (s *secrets) live() (all []string) {
	for _, m := range s.model.msgs {
		all = append(all, string(m.Data[:secretBytes]))
	}
	for _, v := range s.model.aux { // order: a set
		all = append(all, v[:secretBytes])
	}
	return all
}

func find(t *testing.T, fs vfs.FS, values []string) []string {
	t.Helper()
	found, err := residue.Find(fs, dir, values...)
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func wantGone(t *testing.T, fs vfs.FS, values []string) {
	t.Helper()
	if found := find(t, fs, values); len(found) > 0 {
		t.Fatalf("%d of %d removed values are still on disk, such as %s", len(found), len(values), found[0])
	}
}

// SweepRemovesValues sweeps an engine after random changes, kills, checkpoints and readers, while further changes go on.
// No file may then have a value that was removed before the sweep, and nothing else may have changed.
func SweepRemovesValues(t *testing.T, k Kind) {
	for seed := range uint64(effort.Pick(3, 40)) {
		disk := simfs.New(seed, simfs.Strict)
		at := newSite(t, k, disk)
		e := at.open("e")
		s := &secrets{t: t, rng: rand.New(rand.NewPCG(seed, 8)), model: newModel()}
		for round := range 3 {
			reader := e.Freeze()
			for i := range 80 {
				s.change(e)
				var err error
				switch n := s.rng.IntN(20); {
				case i == 40 && round == 1: // What was not durable is lost, but may be in the files.
					reader.Release()
					disk, at, e = s.kill(at, e)
					reader = e.Freeze()
				case n == 0:
					err = e.Checkpoint()
				case n == 1:
					_, err = e.Compact()
				case n == 2:
					reader.Release()
					reader = e.Freeze()
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			reader.Release()
			removed := slices.Clone(s.removed)
			if err := finishSweep(beginSweep(e), func() { s.change(e) }); err != nil {
				t.Fatal(err)
			}
			wantGone(t, disk, removed)
			if err := errors.Join(e.Checkpoint(), Verify(e)); err != nil {
				t.Fatal(err)
			}
			if d := difference(s.model, e, s.rng, true); d != "" {
				t.Fatalf("seed %d: %s", seed, d)
			}
			if live := s.live(); len(find(t, disk, live)) < len(live) {
				t.Fatal("the search misses values that must be on disk")
			}
		}
		if err := errors.Join(e.Close(), at.store.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// kill reopens the engine after a kill, at a checkpoint that large messages have followed.
func (s *secrets) kill(at *site, e storage.Engine) (*simfs.FS, *site, storage.Engine) {
	msg := storage.Message{Seq: s.model.lastSeq + 1, Time: s.model.lastTime + 1, Subject: "kept", Data: s.value()}
	s.model.append(msg)
	err := sweep(e) // The new block has no garbage.
	tx := e.Begin()
	err = errors.Join(err, tx.Append(msg))
	commit(s.t, tx, e)
	err = errors.Join(err, e.Checkpoint())
	s.model.applied = e.Applied()

	disk := at.fs.(*simfs.FS).KillClone(s.rng.Uint64())
	if _, appends := e.(storage.Compactor); appends {
		lost := storage.Message{Seq: msg.Seq + 1, Time: msg.Time + 1, Subject: "lost", Data: s.value()}
		s.removed = append(s.removed, string(lost.Data[:secretBytes]))
		tx = e.Begin()
		err = errors.Join(err, tx.Append(lost))
		commit(s.t, tx, e)
		at.fs.(*simfs.FS).SetHook(func(op simfs.Op) error {
			if strings.HasSuffix(op.Path, "MANIFEST.tmp") && op.Kind == "create" {
				disk = at.fs.(*simfs.FS).KillClone(s.rng.Uint64())
			}
			return nil
		})
		err = errors.Join(err, e.Checkpoint())
	}
	if err = errors.Join(err, e.Close(), at.store.Close()); err != nil {
		s.t.Fatal(err)
	}
	at = newSite(s.t, at.kind, disk)
	return disk, at, at.open("e")
}

// SweepWaits checks that a sweep neither exceeds its space nor disturbs a reader, and continues once it can.
func SweepWaits(t *testing.T, k Kind) {
	fs := vfs.NewMem()
	at := newSite(t, k, fs)
	e := at.open("e")
	s := &secrets{t: t, rng: rand.New(rand.NewPCG(1, 9)), model: newModel()}
	for range 20 {
		s.change(e)
	}
	reader, seen := e.Freeze(), s.model.clone()
	storage.NameReader(reader, "a watcher")
	for range 20 {
		s.change(e)
	}
	if err := e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	if err := sweep(e); waitsFor(err) != "a watcher of e" {
		t.Fatalf("with a reader: %v", err)
	}
	if d := allMessages(seen, reader); d != "" {
		t.Fatal(d)
	}
	reader.Release()
	s.change(e)
	step := beginSweep(e)
	_, compactsItself := e.(storage.Squeezer) // It may have left the sweep nothing to do.
	if _, err := step(10); !errors.Is(err, storage.ErrSweepSpace) && (err != nil || !compactsItself) {
		t.Fatalf("without space: %v", err)
	}
	if err := finishSweep(step, func() {}); err != nil {
		t.Fatal(err)
	}
	wantGone(t, fs, s.removed)
	if err := errors.Join(e.Close(), at.store.Close()); err != nil {
		t.Fatal(err)
	}
}

// SweepRemovesStates checks that dropped engines, replaced states and discarded snapshots leave the disk, also after a
// restart, and although another engine's reader was open.
func SweepRemovesStates(t *testing.T, k Kind) {
	fs := vfs.NewMem()
	at := newSite(t, k, fs)
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	var gone []string
	fill := func(name string, seed uint64) (storage.Engine, *secrets) {
		e, s := at.open(name), &secrets{t: t, rng: rand.New(rand.NewPCG(seed, 10)), model: newModel()}
		for range 20 {
			s.change(e)
		}
		must(e.Checkpoint())
		return e, s
	}
	kept, want := fill("kept", 1)
	dropped, inDropped := fill("dropped", 2)
	replaced, inReplaced := fill("replaced", 3)
	gone = slices.Concat(inDropped.live(), inDropped.removed, inReplaced.live(), inReplaced.removed)

	reader := kept.Freeze()
	var discarded, installed bytes.Buffer
	_, err := dropped.WriteSnapshot(&discarded)
	must(err, dropped.Close(), at.store.Drop("dropped"))
	staged, err := replaced.StageSnapshot(&discarded)
	must(err)
	staged.Discard()
	_, err = kept.WriteSnapshot(&installed)
	must(err, replaced.InstallSnapshot(&installed, nil), replaced.Checkpoint())
	reader.Release()
	must(kept.Close(), replaced.Close(), at.store.Close())

	at = newSite(t, k, fs)
	must(sweep(at.store))
	wantGone(t, fs, gone)
	for _, name := range []string{"kept", "replaced"} {
		e := at.open(name)
		if d := difference(want.model, e, want.rng, true); d != "" {
			t.Fatalf("%s: %s", name, d)
		}
		must(e.Close())
	}
	must(at.store.Close())
}
