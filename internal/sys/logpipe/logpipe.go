// Package logpipe keeps the reader of a log from ending or blocking the process that writes it.
//
// Go ends a process whose write to standard output or standard error finds no reader. That rule covers only the
// descriptors 1 and 2, so this package writes to duplicates. Handling SIGPIPE instead would also keep a command alive
// whose results nobody reads.
package logpipe

import (
	"fmt"
	"log"
	"os"
	"sync/atomic"
)

// Stderr and Stdout write directly until Protect is called. Stdout is for a command whose output is only a log.
var (
	Stderr = &Stream{file: os.Stderr}
	Stdout = &Stream{file: os.Stdout}
)

// Stream is a standard stream that carries a log. It is safe for concurrent use.
type Stream struct {
	file      *os.File
	protected atomic.Pointer[Writer]
}

// Protect makes all later writes succeed, and bounds their wait; see Queue. A command that ends by itself does not call
// it, because it should wait for a pager. Call Flush before the process exits.
func Protect() { protect(Stderr, Stdout) }

// ProtectStderr is Protect for a command whose standard output has results, which must wait for their reader and never be
// dropped. It protects that stream only if it leads into the log.
func ProtectStderr() {
	if SameFile(Stdout.file, Stderr.file) {
		protect(Stdout)
	}
	protect(Stderr)
}

// SameFile reports whether two files are the same pipe, socket, terminal or file.
func SameFile(a, b *os.File) bool {
	x, errA := a.Stat()
	y, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(x, y)
}

func protect(streams ...*Stream) {
	for _, s := range streams {
		w := &Writer{Queue: new(Queue), To: Duplicate(s.file)}
		w.Queue.OnDropped = func(n int) {
			fmt.Fprintf(w, "cleat: warning: dropped %d writes to this log, because it was not read\n", n)
		}
		s.protected.CompareAndSwap(nil, w)
	}
	log.SetOutput(Stderr) // Libraries use it.
}

// Flush writes what is left of both streams, as long as they are being read.
func Flush() {
	var queues []*Queue
	for _, s := range []*Stream{Stderr, Stdout} {
		if w := s.protected.Load(); w != nil {
			queues = append(queues, w.Queue)
		}
	}
	for _, q := range queues {
		q.FlushWhileRead()
	}
}

func (s *Stream) Write(p []byte) (int, error) {
	if w := s.protected.Load(); w != nil {
		return w.Write(p)
	}
	return s.file.Write(p)
}

// File returns the stream's file, for a child process to inherit.
func (s *Stream) File() *os.File { return s.file }

// Obstructed reports whether the stream is protected, and a child's write to its file would now fail or block.
func (s *Stream) Obstructed() bool { return s.protected.Load() != nil && !writable(s.file) }
