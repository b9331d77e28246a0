package logpipe

import (
	"bytes"
	"io"
	"sync"
	"time"
)

const (
	// patience is how long a caller waits for its entry to be written.
	patience = 100 * time.Millisecond
	// readerPatience is how long a process that is ending waits for a reader that takes nothing.
	readerPatience = 800 * time.Millisecond
	// backlogBytesMax bounds the entries that wait for a stalled output.
	backlogBytesMax = 4 << 20
)

// Queue keeps a stalled output from blocking the process. The log often shares a disk with the data, and the goroutines
// that detect and report its stall write log entries. While the output works, an entry is written before its call
// returns, so a crash loses none.
type Queue struct {
	OnDropped func(entries int) // called when the output works again

	mu      sync.Mutex
	writes  []func()
	bytes   int
	dropped int
	stalled bool          // a caller has run out of patience, so none waits until the backlog is written
	drained chan struct{} // closed when the writing goroutine ends; nil if there is none

	progress time.Time // when that goroutine began its latest write
}

// Do calls write, which writes an entry of the given size, after all earlier ones.
func (q *Queue) Do(size int, write func()) {
	written := q.add(size, write)
	if written == nil {
		return
	}
	select {
	case <-written:
	case <-time.After(patience):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.stalled = q.drained != nil
	}
}

// add returns a channel that is closed after the write, or nil if the caller should not wait.
func (q *Queue) add(size int, write func()) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.stalled && q.bytes > backlogBytesMax {
		q.dropped++
		return nil
	}
	written := make(chan struct{})
	q.bytes += size
	q.writes = append(q.writes, write, func() { close(written) })
	if q.drained == nil {
		q.drained, q.progress = make(chan struct{}), time.Now()
		go q.drain()
	}
	if q.stalled {
		return nil
	}
	return written
}

func (q *Queue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.writes) > 0 {
		writes, dropped := q.writes, q.dropped
		q.writes, q.bytes, q.dropped = nil, 0, 0
		q.mu.Unlock()
		if dropped > 0 {
			q.OnDropped(dropped)
		}
		for _, write := range writes {
			write()
			q.mu.Lock()
			q.progress = time.Now()
			q.mu.Unlock()
		}
		q.mu.Lock()
	}
	close(q.drained)
	q.drained, q.stalled = nil, false
}

// Flush waits until the backlog is written.
func (q *Queue) Flush() {
	q.mu.Lock()
	drained := q.drained
	q.mu.Unlock()
	if drained != nil {
		<-drained
	}
}

// FlushWhileRead is Flush, but gives up once a single write has taken readerPatience.
func (q *Queue) FlushWhileRead() {
	for {
		q.mu.Lock()
		drained, left := q.drained, readerPatience-time.Since(q.progress)
		q.mu.Unlock()
		if drained == nil || left <= 0 {
			return
		}
		select {
		case <-drained:
		case <-time.After(left):
		}
	}
}

// Writer writes through a queue. It discards errors, as slog.Logger does.
type Writer struct {
	Queue *Queue
	To    io.Writer
}

func (w Writer) Write(entry []byte) (int, error) {
	entry = bytes.Clone(entry)
	w.Queue.Do(len(entry), func() { _, _ = w.To.Write(entry) })
	return len(entry), nil
}
