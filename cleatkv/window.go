package cleatkv

import (
	"cmp"
	"context"
	"slices"
	"sync"
)

// A server closes a connection with 64 MiB of unread replies. It avoids that by holding back the replies to single gets,
// but cannot do so for a touch, which is a write, nor for a get of many keys that it has forwarded. So a connection limits
// those requests in flight.
const windowBytesMax, windowMax = 32 << 20, 256

// replyWindow admits requests in order. It expects replies as large as the largest of the current burst, and before the
// first one as large as the server allows.
type replyWindow struct {
	mu      sync.Mutex
	active  int
	largest int // 0 until a request of this burst has succeeded
	payload int // the server's max_payload
	waiting []chan struct{}
}

// enter waits for room. Unless it fails, the caller must call leave.
func (w *replyWindow) enter(ctx context.Context, maxPayload int) error {
	admitted := make(chan struct{})
	w.mu.Lock()
	w.payload, w.waiting = maxPayload, append(w.waiting, admitted)
	w.admit()
	w.mu.Unlock()
	select {
	case <-admitted:
		return nil
	case <-ctx.Done():
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if i := slices.Index(w.waiting, admitted); i >= 0 {
		w.waiting = slices.Delete(w.waiting, i, i+1)
		return ctx.Err()
	}
	return nil // The request itself reports the end of ctx.
}

// leave ends a request whose reply had that many bytes, or 0 if it has failed.
func (w *replyWindow) leave(bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.active, w.largest = w.active-1, max(w.largest, bytes)
	w.admit()
	if w.active == 0 {
		w.largest = 0
	}
}

func (w *replyWindow) admit() {
	limit := min(max(windowBytesMax/cmp.Or(w.largest, w.payload, 1), 1), windowMax)
	for ; len(w.waiting) > 0 && w.active < limit; w.active++ {
		close(w.waiting[0])
		w.waiting = w.waiting[1:]
	}
}
