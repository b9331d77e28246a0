package cluster

import (
	"cmp"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// The meta group applies the commands of all accounts in one order, so a command waits for all that were proposed
// before it. Each account therefore has a window of commands in flight on each server (ADR 29).
const (
	metaLargeBytes = 64 << 10 // larger commands are proposed one at a time

	// The bytes of small commands in flight. A bucket creation has about 700.
	metaQueueAlone   = 1 << 20  // while no other account has streams
	metaQueueShared  = 64 << 10 // otherwise
	metaQueueRefused = 8 << 10  // instead of metaQueueShared after a refusal, because refusals can be repeated without end

	// After a large command, the next one waits metaPauseFactor times as long as that took. The pause leaves the meta
	// group to other accounts, also when the account sends large commands through several servers. It also covers the
	// work that follows on every server, such as subscribing to the subjects.
	metaPauseFactor = 10
	metaPauseMax    = 3 * time.Second
)

// metaQueue proposes one account's commands to the meta group in order of arrival, and limits those in flight.
type metaQueue struct {
	propose func(command []byte, w Waiter)
	shared  func() bool // reports whether other accounts use the meta group

	mu        sync.Mutex
	queue     []metaProposal
	small     int  // bytes of small commands in flight
	smallMax  int  // set by each completed command; 0 before the first
	large     int  // large commands in flight, or whose pause has not ended
	unlimited int  // commands at the front of the queue that ignore the window, see finish
	draining  bool // a goroutine runs drain
}

type metaProposal struct {
	command []byte
	waiter  Waiter
}

// add proposes the command as soon as the window allows.
func (mw *metaQueue) add(command []byte, w Waiter) {
	mw.mu.Lock()
	mw.queue = append(mw.queue, metaProposal{command, w})
	start := mw.claim()
	mw.mu.Unlock()
	if start {
		mw.drain()
	}
}

// claim reports whether the caller must run drain. Only one goroutine does, to keep the order. The caller holds mu.
func (mw *metaQueue) claim() bool {
	if mw.draining || !mw.ready() {
		return false
	}
	mw.draining = true
	return true
}

// ready reports whether the first queued command may be proposed. The caller holds mu.
func (mw *metaQueue) ready() bool {
	switch {
	case len(mw.queue) == 0:
		return false
	case mw.unlimited > 0:
		return true
	case len(mw.queue[0].command) > metaLargeBytes:
		return mw.large == 0
	}
	return mw.small < cmp.Or(mw.smallMax, metaQueueAlone)
}

// drain proposes queued commands until the window is full.
func (mw *metaQueue) drain() {
	mw.mu.Lock()
	for mw.ready() {
		p := mw.queue[0]
		mw.queue[0] = metaProposal{}
		mw.queue, mw.unlimited = mw.queue[1:], max(0, mw.unlimited-1)
		size, waiter, began := len(p.command), p.waiter, time.Now()
		mw.count(size, 1)
		mw.mu.Unlock()
		mw.propose(p.command, WaiterFunc(func(result any, err error) {
			mw.completed(size, time.Since(began), result, err)
			waiter.Done(result, err)
		}))
		mw.mu.Lock()
	}
	mw.draining = false
	mw.mu.Unlock()
}

// count adds a command to the window if sign is 1, and removes it if sign is -1. The caller holds mu.
func (mw *metaQueue) count(size, sign int) {
	if size > metaLargeBytes {
		mw.large += sign
	} else {
		mw.small += sign * size
	}
}

// completed chooses the size of the window and the pause that follow a command.
func (mw *metaQueue) completed(size int, took time.Duration, result any, err error) {
	if err != nil || !mw.shared() {
		mw.finish(size, metaQueueAlone, err)
		return
	}
	smallMax := metaQueueShared
	if r, ok := result.(*meta.Result); ok && r.Err != nil {
		smallMax = metaQueueRefused
	}
	if size > metaLargeBytes {
		time.AfterFunc(min(metaPauseFactor*took, metaPauseMax), func() { mw.finish(size, smallMax, nil) })
		return
	}
	mw.finish(size, smallMax, nil)
}

// finish frees a command's part of the window. After a failure it releases all queued commands, because otherwise each
// window of them would wait for its own timeout while the meta group has no leader.
func (mw *metaQueue) finish(size, smallMax int, err error) {
	mw.mu.Lock()
	defer mw.mu.Unlock()
	mw.count(size, -1)
	mw.smallMax = smallMax
	if err != nil {
		mw.unlimited = len(mw.queue)
	}
	if mw.claim() {
		go mw.drain() // The caller may be the meta group's shard. It ends with the queue, because proposing does not wait.
	}
}
