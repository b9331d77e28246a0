package delivery

import (
	"runtime"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/storage"
)

func TestRecentMessagesStayWithinTheirShare(t *testing.T) {
	const size = 100 << 10
	share := budget.NewCounter(size * 3 / 2)
	first := newRecent(storage.Message{Seq: 1, Data: make([]byte, size)}, share)
	second := newRecent(storage.Message{Seq: 2, Data: make([]byte, size)}, share)
	runtime.GC()
	if first.message() == nil || second.message() != nil || share.Free() != size/2 {
		t.Fatalf("kept: the first %v, the second %v; %d bytes are free", first.message() != nil, second.message() != nil, share.Free())
	}
	runtime.KeepAlive(first)
	for deadline := time.Now().Add(30 * time.Second); share.Free() != size*3/2; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("a message that is no longer cached still counts")
		}
		runtime.GC()
	}
}
