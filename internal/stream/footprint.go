package stream

import (
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// Message is one message of a command. It aliases the command.
type Message struct {
	Subject      string
	Header, Data []byte
}

// EachMessage calls fn with the messages that the command carries, until fn returns false. It reports whether the
// command carries messages and fn accepted all of them.
func (p *Proposal) EachMessage(fn func(Message) bool) bool {
	if p.Encoded == nil {
		return fn(Message{p.Subject, p.Header, p.Data})
	}
	all, err := messagesOf(p.Encoded)
	for _, m := range all {
		if len(m.subject) > 0 && !fn(Message{string(m.subject), m.header, m.data}) { // A gap has no subject.
			return false
		}
	}
	return err == nil
}

// Size returns the bytes that the command's messages would occupy in a stream if they were stored unchanged.
// Stream.Growth estimates what the stream adds to them.
func (p *Proposal) Size() (bytes int64) {
	if !p.Stores() || kinds[p.Kind()].unsized {
		return 0
	}
	decoded := p.EachMessage(func(m Message) bool {
		bytes += int64(storage.RecordSize(len(m.Subject), len(m.Header), len(m.Data)))
		return true
	})
	if !decoded {
		return int64(p.Len())
	}
	return bytes
}

func (p *Proposal) is(k Kind) bool { return len(p.Encoded) > 0 && Kind(p.Encoded[0]) == k }

// Growth estimates how many bytes a command will store in addition to Proposal.Size. They come from the message that a
// schedule publishes, from large markers for many keys, or from subjects that the stream's transform makes longer. Any
// goroutine may call it.
func (s *Stream) Growth(p *Proposal) (bytes int64) {
	set := s.settings.Load()
	switch {
	case set == nil:
	case kinds[p.Kind()].growth != nil:
		return kinds[p.Kind()].growth(s, p.Encoded)
	case set.transform != nil:
		p.EachMessage(func(m Message) bool {
			bytes += int64(max(0, len(set.transform.apply(m.Subject, 0))-len(m.Subject)))
			return true
		})
	}
	return bytes
}

func markerGrowth(s *Stream, command []byte) int64 {
	return (&Proposal{Encoded: command}).bulkMarkers().growth(&s.leases)
}

func scheduledGrowth(s *Stream, command []byte) int64 {
	c, err := decodeScheduled(command[1:])
	switch {
	case err != nil || !c.Fire:
		return 0
	case c.BytesMax > 0:
		return c.BytesMax
	}
	return s.ScheduledSize(c.Seq)
}

// ScheduledSize returns an upper bound on the size of the message that a schedule would store now.
func (s *Stream) ScheduledSize(seq uint64) int64 {
	m, err := s.engine.Load(seq)
	if err != nil {
		return 0 // It is gone and stores nothing, or the replica is about to stop.
	}
	size := func(what *storage.Message) int64 {
		const slack = 64                                                          // for the time of the next run
		name := s.StoredName(string(header.Get(m.Header, header.ScheduleTarget))) // Random tokens vary in length.
		return int64(storage.RecordSize(2*len(name), len(s.settings.Load().ofSchedule(scheduledHeader(&m, what, 0), m.Header)), len(what.Data))) + slack
	}
	if source := header.Get(m.Header, header.ScheduleSource); len(source) > 0 {
		if last, ok := s.newest(string(source)); ok {
			return max(size(&last), size(&m)) // The source may have expired by then.
		}
	}
	return size(&m)
}

// CounterGrowth estimates the bytes of the counter totals that a command's increments will store. Increments that are
// proposed but not applied yet may make those totals longer, so the estimate allows for the longest increment seen so
// far. inFlight is that length in bytes. widest is the updated length, to pass as inFlight in the next call.
func (s *Stream) CounterGrowth(p *Proposal, inFlight int64) (bytes, widest int64) {
	const wrapping = int64(len(`{"val":"-0"}`))
	widest = inFlight
	p.EachMessage(func(m Message) bool {
		widest = max(widest, int64(len(header.Get(m.Header, header.Incr))))
		last, _ := s.newest(s.StoredName(m.Subject))
		bytes += max(widest+wrapping, int64(len(last.Data))+1) + int64(len(header.Get(last.Header, hdrCounterSources)))
		return true
	})
	return bytes, widest
}

// StoredName returns the subject under which a message would be stored.
func (s *Stream) StoredName(subj string) string {
	if set := s.settings.Load(); set != nil {
		return set.transform.apply(subj, s.engine.State().LastSeq+1)
	}
	return subj
}

func (s *Stream) newest(name string) (storage.Message, bool) {
	state, ok := s.engine.Subject(name)
	if !ok || state.Msgs == 0 {
		return storage.Message{}, false
	}
	m, err := s.engine.Load(state.Last)
	return m, err == nil
}
