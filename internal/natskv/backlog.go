package natskv

import "github.com/cleatkv/cleat/internal/sys/loop"

// The backlog of a watcher above which AwaitRoom blocks.
const (
	backlogBytesMax    = 256 << 10
	backlogMessagesMax = 1024
)

// AwaitRoom blocks while the watcher has a large backlog of messages that Next has not returned yet. The client library
// reads without limit, so a caller that owns the connection calls AwaitRoom before each read from it. The backlog then
// stays in the server, which bounds it. Unlike the other methods, AwaitRoom runs on the connection's reader goroutine.
func (w *Watcher) AwaitRoom() {
	// A message in w.messages guarantees that Next will signal w.taken.
	for len(w.messages) > 0 {
		messages, bytes, err := w.sub.Pending()
		if err != nil || messages <= backlogMessagesMax && int64(bytes)+w.queuedBytes.Load() <= backlogBytesMax {
			return
		}
		select {
		case <-w.taken:
		case <-w.stopped:
			return
		}
	}
}

// backlog returns a number of messages that Next can take without waiting for the server. It errs on the low side, because
// a message that is being passed on counts in both places.
func (w *Watcher) backlog() int {
	passed := len(w.messages)
	pending, _, err := w.sub.Pending()
	if err != nil {
		return 0
	}
	return passed + max(0, pending-1)
}

// noteTaken records that Next has taken a message of the given size.
func (w *Watcher) noteTaken(bytes int) {
	w.queuedBytes.Add(-int64(bytes))
	loop.Wake(w.taken)
}
