package replica

import (
	"sync"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// inboxMessagesMax limits queued peer messages. Further messages are dropped, which Raft tolerates.
const inboxMessagesMax = 64 << 10

type eventKind uint8

const (
	evProposals eventKind = iota
	evRead
	evMessage
	evWritten
	evInstalled
	evAlive
	evLost
	evCall
)

type event struct {
	kind    eventKind
	r       *Replica
	read    Read
	message *pb.Message
	write   uint64        // sequence number of the log write
	took    time.Duration // from its submission until it was durable; 0 if it was not timed
	writers []writer
	err     error
	call    func()
	server  uint64
}

// inbox queues events from all goroutines for a shard's next turn.
type inbox struct {
	wake chan struct{}

	sync.Mutex
	events   []event
	messages int    // number of evMessage events
	due      bool   // the owner has been woken for these events
	awaited  uint64 // log writes up to this number wake the owner, see writes.go
	closed   bool
}

// add queues an event, unless the inbox is closed.
func (in *inbox) add(ev event) bool {
	in.Lock()
	if in.closed {
		in.Unlock()
		return false
	}
	in.events = append(in.events, ev)
	in.unlock(ev.kind != evWritten || ev.err != nil || ev.write <= in.awaited)
	return true
}

// receive queues as many messages as fit.
func (in *inbox) receive(all []Incoming) {
	in.Lock()
	if in.closed {
		all = nil
	}
	for _, m := range all[:min(len(all), inboxMessagesMax-in.messages)] {
		in.events = append(in.events, event{kind: evMessage, r: m.To, message: m.Message})
		in.messages++
	}
	in.unlock(true)
}

func (in *inbox) await(write uint64) {
	in.Lock()
	in.awaited = write
	in.unlock(len(in.events) > 0)
}

// unlock releases the lock. If needed is set, it wakes the shard's goroutine, unless that has already been woken.
func (in *inbox) unlock(needed bool) {
	wake := needed && !in.due
	in.due = in.due || needed
	in.Unlock()
	if wake {
		select {
		case in.wake <- struct{}{}:
		default:
		}
	}
}

// take returns the queued events, and reuses spare for the next ones.
func (in *inbox) take(spare []event) []event {
	in.Lock()
	defer in.Unlock()
	events := in.events
	in.events, in.messages, in.due = spare, 0, false
	return events
}

// close closes the inbox and returns the remaining events.
func (in *inbox) close() []event {
	in.Lock()
	in.closed = true
	in.Unlock()
	return in.take(nil)
}

// idle reports whether the inbox is open and holds no event for which the shard's goroutine has been woken.
func (in *inbox) idle() bool {
	in.Lock()
	defer in.Unlock()
	return !in.due && !in.closed
}

func (in *inbox) isClosed() bool {
	in.Lock()
	defer in.Unlock()
	return in.closed
}
