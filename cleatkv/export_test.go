package cleatkv

import "github.com/cleatkv/cleat/internal/natskv"

// HoldTurn takes a turn without a time limit for the keys of tx. awaited reports whether another writer has queued behind it.
func HoldTurn(tx *Tx) (awaited func() bool, end func()) {
	t := turns.join(tx.claims())
	return func() bool {
		turns.mu.Lock()
		defer turns.mu.Unlock()
		for k := range t.claims { // order: any key will do
			if w := turns.keys[k].writer; w != nil && w != t {
				return true
			}
		}
		return false
	}, t.leave
}

// FillReplyWindow fills the reply window of b's connection until end is called. awaited reports whether a request is queued.
func FillReplyWindow(b *Bucket) (awaited func() bool, end func()) {
	w := natskv.Shared[replyWindow](b.api.Conn())
	w.mu.Lock()
	defer w.mu.Unlock()
	w.active += windowMax
	awaited = func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.waiting) > 0
	}
	return awaited, func() {
		for range windowMax {
			w.leave(0)
		}
	}
}
