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

// noteTaken records that Next has taken a message of the given size.
func (w *Watcher) noteTaken(bytes int) {
	w.queuedBytes.Add(-int64(bytes))
	loop.Wake(w.taken)
}
