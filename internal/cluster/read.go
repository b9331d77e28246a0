package cluster

import (
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/subject"
)

// A linearizable read waits until the local replica has applied every acknowledged write. It must not see a message
// that is past its TTL either; expiry.go removes those.

// ReadIndex prepares a linearizable read. It calls done(nil) once the local state machine contains every write that was
// acknowledged before the call, and no message that had expired by then. Without a local replica it calls
// done(ErrNoReplica), and if too many reads are waiting, done(ErrUnavailable). The other methods leave it to their callers
// to count a client's request in Stream.Reads, with its size.
func (s *Stream) ReadIndex(done func(error)) {
	tracked := s.Reads.Track(0, done)
	if tracked == nil {
		done(ErrUnavailable)
		return
	}
	s.ReadNewest("", tracked)
}

// ReadNewest is like ReadIndex, but prepares only a read of the newest message that matches filter. A replica that holds a
// read lease can then answer without waiting for writes to other keys. An empty filter matches the whole stream.
func (s *Stream) ReadNewest(filter string, done func(error)) {
	s.readUnexpired(filter, expiryRead{done: done})
}

// ReadSkipping is like ReadNewest, but does not wait for the end of a long removal. The caller must then skip the messages
// in stream.Stream.ExpiryBacklog.
func (s *Stream) ReadSkipping(filter string, done func(error)) {
	s.readUnexpired(filter, expiryRead{done: done, skips: true})
}

// ReadInBackground is ReadIndex for work that no request awaits. On a full disk, it lets an expiry wait for space, where
// ReadIndex would make it give up undo values.
func (s *Stream) ReadInBackground(done func(error)) {
	s.readUnexpired("", expiryRead{done: done, background: true})
}

func (s *Stream) readUnexpired(filter string, read expiryRead) {
	s.startRead(replica.Read{Key: filter, Done: func(err error) {
		if err != nil || !s.overdue() {
			read.done(err)
			return
		}
		s.expire(read)
	}})
}

// ReadKey is like ReadNewest, but does not remove expired messages first. The caller must test the message with
// Expired, and call ExpireKey if it has expired. With a non-empty filter, done may run on a peer connection's
// goroutine, so done must only hand the read to a worker goroutine; see replica.Read.
func (s *Stream) ReadKey(filter string, done func(error)) {
	s.startRead(replica.Read{Key: filter, Done: done, Brief: filter != ""})
}

// startRead passes a read, whose key may be a filter, to the local replica.
func (s *Stream) startRead(read replica.Read) {
	r := s.rep.Load()
	if r == nil || r.LogOnly() {
		read.Done(ErrNoReplica)
		return
	}
	if b := s.branch.Load(); b.holdsBack() {
		s.readAfterBranch(b, read)
		return
	}
	if subject.HasWildcard(read.Key) {
		read.Key = ""
	}
	r.ReadKey(read)
}
