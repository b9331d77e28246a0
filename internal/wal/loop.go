package wal

import (
	"sync/atomic"
	"time"
)

// This file has what the simulator does not run: the goroutines of an open log and their clock. With
// Options.Stepped nothing here is used.

// start starts the writer and the allocator; Close waits for both.
func (l *Log) start() {
	l.clock.epoch = time.Now()
	go l.keep()
	go l.Run()
}

// clock measures how long the write or sync under way takes.
type clock struct {
	epoch time.Time    // zero in a stepped log, which knows no time
	since atomic.Int64 // nanoseconds from epoch, 0 if nothing is under way

	batches, submissions, bytes, nanoseconds, largeNanoseconds atomic.Int64 // written since the log was opened
}

// Stats say what a log has written since it was opened.
type Stats struct {
	Batches     int64 // each with one sync
	Submissions int64 // that shared them
	Bytes       int64
	Time        time.Duration // of writing and syncing
	LargeTime   time.Duration // the part of Time that went to batches of at least 256 KiB
}

// Stats may be asked by any goroutine.
func (l *Log) Stats() Stats {
	c := &l.clock
	return Stats{
		Batches: c.batches.Load(), Submissions: c.submissions.Load(), Bytes: c.bytes.Load(),
		Time: time.Duration(c.nanoseconds.Load()), LargeTime: time.Duration(c.largeNanoseconds.Load()),
	}
}

// count is called after a batch, with its submissions and bytes, before stop.
func (c *clock) count(submissions, bytes int) {
	c.batches.Add(1)
	c.submissions.Add(int64(submissions))
	c.bytes.Add(int64(bytes))
	took := int64(c.age())
	c.nanoseconds.Add(took)
	if bytes >= uncachedBatchBytes {
		c.largeNanoseconds.Add(took)
	}
}

func (c *clock) start() {
	if !c.epoch.IsZero() && c.since.Load() == 0 {
		c.since.Store(int64(time.Since(c.epoch)) | 1)
	}
}

func (c *clock) stop() { c.since.Store(0) }

func (c *clock) age() time.Duration {
	since := c.since.Load()
	if since == 0 {
		return 0
	}
	return time.Since(c.epoch) - time.Duration(since)
}

func (l *Log) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// Run writes what is submitted until Close. Open starts it.
func (l *Log) Run() {
	defer close(l.stopped)
	again := time.AfterFunc(spaceRetry, l.signal)
	defer again.Stop()
	for range l.wake {
		l.writing.Lock()
		for l.Step() {
		}
		closed, waiting := l.queue.isClosed(), l.w.waiting()
		l.writing.Unlock()
		switch {
		case waiting:
			again.Reset(spaceRetry)
		case closed:
			return
		}
	}
}

// WriteQueued writes and fsyncs one batch on the caller's goroutine, which saves two thread switches. It leaves the work
// to the writer if that is busy or more remains. The batch may include submissions of other goroutines.
func (l *Log) WriteQueued() {
	if !l.writing.TryLock() {
		l.signal()
		return
	}
	if !l.closing() {
		l.Step()
	}
	more := l.w.waiting() || !l.queue.isEmpty()
	l.writing.Unlock()
	if more {
		l.signal()
	}
}

func (q *queue) isEmpty() bool {
	q.Lock()
	defer q.Unlock()
	return len(q.subs) == 0
}

// spaceRetry is how often a writer without room looks whether there is some.
const spaceRetry = 50 * time.Millisecond

func (q *queue) isClosed() bool {
	q.Lock()
	defer q.Unlock()
	return q.closed && len(q.subs) == 0
}

// SyncAge is how long the write or sync under way has been running, 0 if none is. A disk that
// stalls shows here.
func (l *Log) SyncAge() time.Duration {
	return l.clock.age()
}

// keep runs jobs until stopAllocator.
func (l *Log) keep() {
	k := &l.allocator
	defer close(k.stopped)
	for {
		k.Lock()
		for len(k.jobs) == 0 && !k.closed {
			k.work.Wait()
		}
		jobs := k.jobs
		k.jobs = nil
		k.Unlock()
		if len(jobs) == 0 {
			return
		}
		l.allocator.runJobs(jobs)
	}
}
