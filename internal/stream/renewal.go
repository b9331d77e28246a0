package stream

import "github.com/cleatkv/cleat/internal/header"

const (
	renewalBytesMax  = 1 << 10 // of a value whose renewal adds to its key's history
	renewalHeaderMax = 256     // a renewal may add headers, such as its condition

	// renewalRounding lets a timestamp or counter in the value gain digits. Rounding, unlike a tolerance, does not let
	// repeated writes grow a value without bound.
	renewalRounding = 63
)

// OnlyRenews reports whether Renews holds for each message that a command stores. Any goroutine may call it.
func (s *Stream) OnlyRenews(p *Proposal) bool {
	return p.EachMessage(func(m Message) bool {
		if p.is(KindTouch) {
			last, _ := s.newest(m.Subject)
			m.Data = last.Data
		}
		return s.Renews(m)
	})
}

// Renews reports whether a message rewrites an existing key at about the same size, and either replaces a revision or
// keeps a small key from expiring. Such writes are admitted when memory is short. Any goroutine may call it.
func (s *Stream) Renews(m Message) bool {
	cfg, name := s.Config(), s.StoredName(m.Subject)
	last, ok := s.newest(name)
	if !ok || cfg == nil || cfg.MaxMsgsPerSubject <= 0 || len(m.Data) > len(last.Data)|renewalRounding ||
		len(m.Header) > max(len(last.Header)|renewalRounding, renewalHeaderMax+AuditBytes(m.Header)) {
		return false
	}
	state, _ := s.engine.Subject(name)
	replaces := int64(state.Msgs) >= cfg.MaxMsgsPerSubject && s.window.Load() == nil
	expires := cfg.MaxAge > 0 || len(header.Get(last.Header, header.TTL)) > 0
	return replaces || expires && len(m.Data) <= renewalBytesMax
}
