package quota

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/sim/simfs"
)

type stores struct {
	dirty, flushed, unlogged int64
	logFull                  bool
}

func (s *stores) Held() Bytes      { return Bytes{File: 100} }
func (s *stores) Dirty() int64     { return s.dirty }
func (s *stores) Unflushed() int64 { return s.dirty - s.flushed }
func (s *stores) Backlog() int64   { return s.dirty }
func (s *stores) Unlogged() int64  { return s.unlogged }
func (s *stores) LogFull() bool    { return s.logFull }

// counted makes the ledger of an empty disk of 10 MiB.
func counted(t *testing.T, s *stores, maxFile int64) *Ledger {
	t.Helper()
	disk := simfs.New(1, simfs.Journal)
	disk.SetCapacity(10 << 20)
	l := NewLedger(Options{FS: disk, Dir: "/", Stores: s, Limits: func() (int64, int64) { return -1, maxFile }, Logger: slog.New(slog.DiscardHandler)})
	if err := l.Open(time.Now()); err != nil {
		t.Fatal(err)
	}
	if err := l.Count(time.Now(), true); err != nil {
		t.Fatal(err)
	}
	return l
}

func TestEachBoundRefuses(t *testing.T) {
	for name, l := range map[string]*Ledger{
		"max_file": counted(t, &stores{}, 100),
		"disk":     counted(t, &stores{dirty: 9 << 20}, -1),
		"log":      counted(t, &stores{logFull: true}, -1),
	} {
		if !l.Bars(api.FileStorage) || l.Admit(api.FileStorage, 1) {
			t.Errorf("%s: a write is admitted", name)
		}
	}
}

func TestWritesDuringACountStayCharged(t *testing.T) {
	b, limits := newBudget(), Bytes{Memory: -1, File: 1000}
	b.Recount(limits, func(report func(Bytes)) { report(Bytes{}) })
	b.Recount(limits, func(report func(Bytes)) {
		if !b.take(api.FileStorage, 600) {
			t.Error("600 of 1000 bytes are refused")
		}
		report(Bytes{})
	})
	if !b.Drawn() || b.take(api.FileStorage, 600) {
		t.Error("the write is forgotten")
	}
	if !b.take(api.MemoryStorage, 2000) {
		t.Error("the limit of files holds for memory")
	}
}

func TestOverdrawnDiskAsksForACount(t *testing.T) {
	l := counted(t, &stores{}, -1)
	if l.Bars(api.FileStorage) || !l.Admit(api.FileStorage, 3<<20) || l.Admit(api.FileStorage, 3<<20) {
		t.Fatal("not exactly one put of 3 MiB fits")
	}
	if len(l.Low()) != 1 || !l.Tight() {
		t.Error("no count is asked for")
	}
	if err := l.Count(time.Now(), false); err != nil || l.Full() {
		t.Errorf("the count finds no room: %v", err)
	}
}

func TestAppendsWaitForACheckpoint(t *testing.T) {
	const large = 8 << 20
	for name, c := range map[string]struct {
		stores stores
		admits bool
	}{
		"empty disk":             {stores{}, true},
		"checkpoint is due":      {stores{dirty: 9 << 20}, false},
		"log is not yet written": {stores{unlogged: 3 << 20}, false},
	} {
		l := counted(t, &c.stores, -1)
		if got := l.AdmitAppend(large); got != c.admits {
			t.Errorf("%s: a large append is admitted: %v", name, got)
		}
		if l.AdmitAppend(large) || !l.AppendsPaused() || !l.AdmitAppend(smallAppendBytes) {
			t.Errorf("%s: without credit, small appends must pass and large ones must not", name)
		}
		c.stores = stores{}
		if err := l.Count(time.Now(), true); err != nil || !l.AdmitAppend(large) {
			t.Errorf("%s: appends do not resume: %v", name, err)
		}
	}
	if credit := appendCredit(-1<<20, 0, 10<<20); credit <= 0 {
		t.Errorf("a full follower with nothing to checkpoint has a credit of %d", credit)
	}
}

// A disk that stalls while a ballast file is written must not hold up the loop that calls Relieve.
func TestBallastOnStalledDiskHoldsUpNobody(t *testing.T) {
	disk := simfs.New(1, simfs.Journal)
	let, stalled := make(chan struct{}), make(chan struct{})
	var r ballast
	if err := r.open(disk, "data", time.Time{}); err != nil {
		t.Fatal(err)
	}
	disk.SetHook(func(op simfs.Op) error {
		if strings.HasPrefix(op.Kind, "sync") {
			close(stalled)
			disk.SetHook(nil)
			<-let
		}
		return nil
	})
	grown := make(chan error, 1)
	go func() { grown <- r.grow(ballastLarge, time.Now()) }()
	<-stalled
	looked := make(chan int64, 1)
	go func() {
		freed, err := r.release(ballastLarge, time.Now())
		if err != nil {
			t.Error(err)
		}
		looked <- r.bytes() + freed
	}()
	select {
	case n := <-looked:
		if n != 0 {
			t.Errorf("%d bytes held, of which none is on disk", n)
		}
	case <-time.After(10 * time.Second):
		t.Error("the ballast cannot be looked at while a piece of it is made")
	}
	close(let)
	if err := <-grown; err != nil || r.bytes() != ballastPiece {
		t.Errorf("held in the end: %d bytes, %v", r.bytes(), err)
	}
}

func TestRemovalRoomCountsFlushedBytesOnce(t *testing.T) {
	room := func(s *stores) RemovalRoom { return counted(t, s, -1).MeasureRemovalRoom(1<<30, true) }
	if clean, flushed := room(&stores{}), room(&stores{dirty: 4 << 20, flushed: 4 << 20}); flushed.Paced < clean.Paced {
		t.Errorf("flushed bytes reduce the room from %+v to %+v", clean, flushed)
	}
}
