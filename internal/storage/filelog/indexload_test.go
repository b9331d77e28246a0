package filelog

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
	"github.com/cockroachdb/pebble/v2/vfs"
)

type testFrame struct {
	kind    byte
	payload []byte
}

// A base of more frames than there are decoders loads intact. If a frame cannot be loaded, the error has its offset.
func TestBaseOfManyFrames(t *testing.T) {
	const keys = 20_000
	want, wantUses := index.New(), map[uint32]int64{}
	for i := range keys {
		e := index.Entry{
			Seq: uint64(2*i + 1), Time: int64(i + 1), Size: uint64(i % 300), Expires: int64(i / 1000 % 2 * (keys + i)),
			Loc:     index.Loc{Block: uint32(i/777 + 1), Offset: uint32(i % 777 * 300), Len: uint32(i%200 + 1)},
			Subject: fmt.Sprintf("%d.%0*d", i%(keys-99), 150+i%(keys-99)%7, 0),
		}
		if err := want.Append(e); err != nil {
			t.Fatal(err)
		}
		wantUses[e.Loc.Block] += int64(e.Loc.Len)
	}
	var frames []testFrame
	if err := want.EncodeBase(func(kind byte, payload []byte) error {
		frames = append(frames, testFrame{kind, slices.Clone(payload)})
		return nil
	}); err != nil || len(frames) <= decodersMax+1 {
		t.Fatalf("%d frames: %v", len(frames), err)
	}

	l, _, err := loadFrames(t, frames)
	if err != nil {
		t.Fatal(err)
	}
	got, uses := l.Index()
	if got.State() != want.State() || fmt.Sprint(uses) != fmt.Sprint(wantUses) {
		t.Errorf("got %+v in %v, want %+v in %v", got.State(), uses, want.State(), wantUses)
	}
	want.Ascend(0, func(e *index.Entry) bool {
		g, _ := got.Get(e.Seq)
		gotState, _ := got.Subject(e.Subject)
		if wantState, _ := want.Subject(e.Subject); g != *e || gotState != wantState {
			t.Fatalf("got %+v and %+v, want %+v and %+v", g, gotState, *e, wantState)
		}
		return true
	})

	for _, at := range []int{1, len(frames) - 1} {
		for name, bad := range map[string]testFrame{"truncated": {frames[at].kind, frames[at].payload[:20]}, "repeated": frames[0]} {
			damaged := slices.Clone(frames)
			damaged[at] = bad
			_, offsets, err := loadFrames(t, damaged)
			if corrupt, ok := errors.AsType[*storage.CorruptError](err); !ok || corrupt.Offset != offsets[at] {
				t.Errorf("%s frame at offset %d: %v", name, offsets[at], err)
			}
		}
	}
}

// loadFrames writes frames to an index file and loads that.
func loadFrames(t *testing.T, frames []testFrame) (l *index.Loader, offsets []int64, err error) {
	t.Helper()
	store, err := OpenStore(vfs.NewMem(), "store")
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	e, err := store.Open("e", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	x, err := newIndexFile(e.(*Engine).dir)
	if err != nil {
		t.Fatal(err)
	}
	defer x.close()
	for _, f := range frames {
		offsets = append(offsets, x.end)
		if err := x.emit(f.kind, f.payload); err != nil {
			t.Fatal(err)
		}
	}
	l = index.NewLoader()
	return l, offsets, readIndexFile(x.dir, x.number, x.end, l)
}
