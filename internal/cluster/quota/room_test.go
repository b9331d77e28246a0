package quota

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
)

type stores struct {
	dirty   int64
	logFull bool
}

func (s *stores) Held() Bytes    { return Bytes{File: 100} }
func (s *stores) Dirty() int64   { return s.dirty }
func (s *stores) Backlog() int64 { return s.dirty }
func (s *stores) LogFull() bool  { return s.logFull }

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

func put(bytes int) *stream.Proposal {
	return &stream.Proposal{Subject: "k", Data: make([]byte, bytes)}
}

// Whichever bound is reached, the same commands pass.
func TestOnlyRemovalsPassWithoutRoom(t *testing.T) {
	quota := NewBudget()
	quota.Recount(Bytes{}, func(report func(Bytes)) { report(Bytes{}) })
	follower := counted(t, &stores{dirty: 9 << 20}, -1)
	bounds := map[string]func(api.StorageKind, *stream.Proposal) bool{
		"quota":    quota.Admit,
		"max_file": counted(t, &stores{}, 100).Admit,
		"disk":     counted(t, &stores{dirty: 9 << 20}, -1).Admit,
		"log":      counted(t, &stores{logFull: true}, -1).Admit,
		"follower": func(s api.StorageKind, p *stream.Proposal) bool { return !follower.Bars(s, p) },
	}
	del, value := kv.Delete.Header(), []byte("v")
	marker := func(b []byte) []byte { return stream.AppendMember(b, "k", del, nil) }
	for want, commands := range map[bool]map[string]stream.Proposal{
		true: {
			"delete":           {Subject: "k", Header: del, Removes: true},
			"forwarded purge":  {Encoded: stream.AppendPublish(nil, "k", kv.Purge.Header(), nil)},
			"batch of deletes": {Encoded: stream.EncodeBatch(marker(marker(nil)))},
			"fast delete":      {Encoded: stream.EncodeFast(true, marker(nil))},
			"copied delete":    {Encoded: stream.AppendCopied(nil, &stream.Copied{Seq: 1, Subject: "k", Header: del})},
			"mirrored delete":  {Encoded: stream.AppendMirrored(nil, &stream.Mirrored{Seq: 1, Subject: "k", Header: del})},
			"expiry":           {Encoded: stream.EncodeExpire()},
		},
		false: {
			"put":                        *put(1),
			"delete with a value":        {Subject: "k", Header: del, Data: value, Removes: true},
			"huge delete":                {Subject: strings.Repeat("k", markerBytesMax), Header: del, Removes: true},
			"value that quotes a delete": {Encoded: stream.AppendPublish(nil, "k", nil, del)},
			"explicit put":               {Encoded: stream.AppendPublish(nil, "k", []byte("NATS/1.0\r\nKV-Operation: PUT\r\n\r\n"), nil)},
			"put behind a delete":        {Encoded: stream.EncodeBatch(stream.AppendMember(marker(nil), "k", nil, value))},
			"truncated":                  {Encoded: []byte{byte(stream.KindFast)}},
		},
	} {
		for name, p := range commands {
			for bound, admit := range bounds {
				if got := admit(api.FileStorage, &p); got != want {
					t.Errorf("%s, %s: admitted: %t", bound, name, got)
				}
			}
		}
	}
}

func TestWritesDuringACountStayCharged(t *testing.T) {
	b, limits := NewBudget(), Bytes{Memory: -1, File: 1000}
	b.Recount(limits, func(report func(Bytes)) { report(Bytes{}) })
	b.Recount(limits, func(report func(Bytes)) {
		if !b.Admit(api.FileStorage, put(600)) {
			t.Error("600 of 1000 bytes are refused")
		}
		report(Bytes{})
	})
	if !b.Drawn() || b.Admit(api.FileStorage, put(600)) {
		t.Error("the write is forgotten")
	}
	if !b.Admit(api.MemoryStorage, put(2000)) {
		t.Error("the limit of files holds for memory")
	}
}

func TestOverdrawnDiskAsksForACount(t *testing.T) {
	l := counted(t, &stores{}, -1)
	if l.Bars(api.FileStorage, put(3<<20)) || !l.Admit(api.FileStorage, put(3<<20)) || l.Admit(api.FileStorage, put(3<<20)) {
		t.Fatal("not exactly one put of 3 MiB fits")
	}
	if len(l.Low()) != 1 || !l.Tight() {
		t.Error("no count is asked for")
	}
	if err := l.Count(time.Now(), false); err != nil || l.Full() {
		t.Errorf("the count finds no room: %v", err)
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
		freed, err := r.giveUp(ballastLarge, time.Now())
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
