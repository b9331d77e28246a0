package storagetest

import (
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/sim/simfs"
)

const (
	spreadMessages = 1500
	spreadBytes    = 8 << 10
	spreadSize     = spreadMessages * spreadBytes
	spreadDisk     = 10 * spreadSize // small, so that an engine's files are small too
)

// spread is an engine with incompressible values, from all of whose files some are removed.
type spread struct {
	storage.Engine
	t       *testing.T
	disk    *simfs.FS
	at      *site
	written atomic.Int64 // to the disk
	secrets []string     // the start of each value
}

func newSpread(t *testing.T, k Kind) *spread {
	s := &spread{t: t, disk: simfs.New(1, simfs.Strict)}
	s.disk.SetCapacity(spreadDisk)
	s.disk.SetHook(func(op simfs.Op) error {
		if strings.HasPrefix(op.Kind, "write") {
			s.written.Add(op.Len)
		}
		return nil
	})
	s.open(k)
	t.Cleanup(s.close)
	rng := rand.NewChaCha8([32]byte{})
	for seq := uint64(1); seq <= spreadMessages; seq++ {
		data := make([]byte, spreadBytes)
		_, _ = rng.Read(data)
		s.secrets = append(s.secrets, hex.EncodeToString(data[:16]))
		copy(data, s.secrets[seq-1])
		tx := s.Begin()
		s.must(tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: fmt.Sprint("k", seq), Data: data}))
		commit(t, tx, s)
	}
	s.must(s.Checkpoint(), sweep(s.Engine))
	return s
}

func (s *spread) open(k Kind) {
	s.at = newSite(s.t, k, s.disk)
	s.Engine = s.at.open("e")
}

func (s *spread) close() { s.must(s.Close(), s.at.store.Close()) }

func (s *spread) must(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
}

// remove removes every tenth message from the given one on, and returns their secrets.
func (s *spread) remove(first uint64) (removed []string) {
	tx := s.Begin()
	for seq := first; seq <= spreadMessages; seq += 10 {
		_, err := tx.Remove(seq)
		s.must(err)
		removed = append(removed, s.secrets[seq-1])
	}
	commit(s.t, tx, s)
	return removed
}

func (s *spread) used() int64 {
	usage, err := s.disk.GetDiskUsage(dir)
	s.must(err)
	return int64(usage.TotalBytes - usage.AvailBytes)
}

// read starts a reader that stays in the middle of a walk, as a slow backup does, until end is called.
func (s *spread) read(name string) (end func()) {
	f := s.Freeze()
	storage.NameReader(f, name)
	began, resume, ended := make(chan struct{}), make(chan struct{}), make(chan error)
	go func() {
		var seen uint64
		err := f.Walk(func(*storage.Message) error {
			seen++
			if seen == 1 {
				close(began)
				<-resume
			}
			return nil
		}, func(string, []byte) error { return nil })
		if err == nil && seen != f.State().Msgs {
			err = fmt.Errorf("%s has read %d of %d messages", name, seen, f.State().Msgs)
		}
		f.Release()
		ended <- err
	}()
	<-began
	end = sync.OnceFunc(func() {
		close(resume)
		s.must(<-ended)
	})
	s.t.Cleanup(end)
	return end
}

// SweepResumes interrupts a sweep with a restart, and checks that the rest costs no second rewrite although all files have
// new garbage. It also compares the bytes that the steps report with those that reach the disk.
func SweepResumes(t *testing.T, k Kind) {
	s := newSpread(t, k)
	removed := s.remove(1)
	s.must(s.Checkpoint())
	before, reported := s.written.Load(), int64(0)
	var p storage.SweepProgress
	for step := beginSweep(s.Engine); reported < spreadSize/2; reported += p.Written {
		var err error
		p, err = step(math.MaxInt64)
		if err != nil || p.Done {
			t.Fatalf("after %d bytes: %+v, %v", reported, p, err)
		}
	}
	s.remove(2)
	s.must(s.Checkpoint())
	s.close()
	s.open(k)
	first := reported
	for step := s.Engine.(storage.Sweeper).BeginSweep(storage.SweepOptions{Resume: p.Resume}); !p.Done; reported += p.Written {
		var err error
		p, err = step(math.MaxInt64)
		s.must(err)
	}
	written := s.written.Load() - before
	wantGone(t, s.disk, removed)
	if _, own := s.Engine.(storage.Compactor); own && reported-first > spreadSize*3/7 { // It skips files without garbage anyway.
		t.Errorf("the second half of %d bytes has cost %d", spreadSize, reported-first)
	}
	if written > spreadSize*5/4 || reported < written*3/4 || reported > written*5/4 {
		t.Errorf("the sweep of %d bytes has written %d, and reported %d", spreadSize, written, reported)
	}
}

// SweepBesideReaders sweeps while each slow reader begins before the previous one ends. The sweep must finish if there is room
// for one copy, take at most half of the room, and name the reader that it waits for.
func SweepBesideReaders(t *testing.T, k Kind) {
	const generations = 12
	for _, room := range []int64{spreadSize / 2, spreadSize * 5 / 4, spreadSize * 6} {
		s := newSpread(t, k)
		removed := s.remove(1)
		s.must(s.Checkpoint())
		earlier := s.read("an earlier reader")
		used, step := s.used(), beginSweep(s.Engine)
		p, err := step(storage.SweepSpace(room, 0))
		if waitsFor(err) != "an earlier reader of e" || p.Written > spreadBytes {
			t.Fatalf("with room for %d bytes, the sweep does not first wait: %+v, %v", room, p, err)
		}
		end := s.read("reader 0")
		earlier()
		for n := 0; n < generations && !p.Done; {
			p, err = step(storage.SweepSpace(room-(s.used()-used), p.Held))
			if taken := s.used() - used; taken > min(room/2, spreadSize)+spreadSize/16 {
				t.Fatalf("with room for %d bytes, the sweep takes %d", room, taken)
			}
			if _, own := s.Engine.(storage.Compactor); own && room < spreadSize && p.Held > 0 {
				t.Fatalf("the sweep holds %d bytes, although its copy cannot fit", p.Held)
			}
			switch {
			case err == nil:
				continue
			case errors.Is(err, storage.ErrSweepSpace): // An engine may delete files in the background.
			case waitsFor(err) != fmt.Sprintf("reader %d of e", n):
				t.Fatalf("beside reader %d: %#v", n, err)
			}
			n++
			previous := end
			end = s.read(fmt.Sprint("reader ", n))
			previous()
			time.Sleep(20 * time.Millisecond)
		}
		if p.Done {
			wantGone(t, s.disk, removed)
		} else if room > spreadSize {
			t.Errorf("with room for %d bytes, the sweep has not ended after %d readers", room, generations)
		}
		end()
		s.must(finishSweep(step, func() {}))
		wantGone(t, s.disk, removed)
	}
}
