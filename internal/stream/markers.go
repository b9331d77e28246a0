package stream

import (
	"bytes"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Deletes must work when storage is full, although a delete stores a marker. This file decides which markers are
// admitted beyond a quota. Nothing in it affects how a command is applied, and any goroutine may call it.

const (
	// smallMarkerMax bounds the header of a marker that may be larger than the revision that it deletes. It is large
	// enough for the headers of a transaction.
	smallMarkerMax = 256

	// connectionFree is how many bytes of a writer's connection name do not count toward smallMarkerMax. With it, a
	// plain marker is small even if the name has the maximum length.
	connectionFree = 96
)

// isSmallMarker reports whether a marker's header is within smallMarkerMax. If attributed is set, the server has written
// api.HeaderWriter, of which the client chooses only the connection name.
func isSmallMarker(block []byte, attributed bool) bool {
	n := len(block)
	if line, _ := header.CutLeading(block, api.HeaderWriter); line != nil && attributed {
		_, connection, _ := bytes.Cut(line, []byte(`"connection":`))
		n -= len(line) - max(0, len(connection)-len("\n")-connectionFree)
	}
	return n <= smallMarkerMax
}

// Replaces reports whether a marker may exceed a quota because it takes the place of another message, by a rollup or
// because the stream keeps one message per subject. Repeating such a marker does not grow the stream. That does not
// hold in a bucket with a retention window, which keeps the replaced messages.
func (s *Stream) Replaces(m Message) bool {
	cfg, h, name := s.Config(), ParseHeader(m.Header), s.StoredName(m.Subject)
	switch rollup := cfg != nil && cfg.AllowRollup && len(h.Rollup) > 0; {
	case s.window.Load() != nil:
		return false
	case rollup && h.RollsUpAll():
		state := s.engine.State()
		return state.Msgs > 0 && (s.isSmall(m) || m.size() <= state.Bytes)
	case rollup, cfg != nil && cfg.MaxMsgsPerSubject == 1:
		if s.isSmall(m) {
			state, _ := s.engine.Subject(name)
			return state.Msgs > 0
		}
		last, ok := s.newest(name)
		return ok && m.size() <= last.Size()
	}
	return false
}

// Hides returns the newest message that a marker deletes, if the marker may exceed a quota for that. Repeating such a
// marker grows the stream, so the caller must limit the markers for each message, and refuse them if the message's
// header shows that it is a marker too. That header is omitted if a purge still has revisions to erase.
func (s *Stream) Hides(m Message) (last storage.Message, ok bool) {
	cfg, h, name := s.Config(), ParseHeader(m.Header), s.StoredName(m.Subject)
	rollup := cfg != nil && cfg.AllowRollup && len(h.Rollup) > 0
	if rollup && h.RollsUpAll() {
		name = ">"
	}
	if !rollup || !subject.HasWildcard(name) {
		last, ok = s.newest(name)
	} else if seq, found := s.engine.LastSeq(name, 0); found {
		var err error
		last, err = s.engine.Load(seq)
		ok = err == nil
	}
	if !ok || !s.isSmall(m) && m.size() > last.Size() {
		return storage.Message{}, false
	}
	if rollup && (s.window.Load() == nil || isExplicitPurge(m.Header) && !isExplicitPurge(last.Header)) {
		last.Header = nil
	}
	return last, true
}

func (s *Stream) isSmall(m Message) bool {
	set := s.settings.Load()
	return isSmallMarker(m.Header, set != nil && set.audits())
}

func (m Message) size() uint64 { return storage.RecordSize(len(m.Subject), len(m.Header), len(m.Data)) }

// bulkMarkers describes a command that stores one marker for each of many keys: a delete by filter, or the revocation
// of a lease. If the markers are small, the command is exempt from quotas. Otherwise it is charged like any write.
type bulkMarkers struct {
	each  int64  // the size of a marker without its subject; 0 if the markers are small, or for another command
	keys  int64  // the most keys that a delete by filter deletes
	lease string // the lease whose keys are deleted
}

func (p *Proposal) bulkMarkers() (b bulkMarkers) {
	var header []byte
	switch {
	case p.is(KindDeleteKeys):
		d := fields.Reader{B: p.Encoded[1:]}
		header = d.Bytes()
		keys, _ := decodePurgeSome(d.B) // A malformed command is refused when it is applied.
		b.keys = int64(keys.Most)
	case p.is(KindLeaseRevokeAs):
		v, _ := decodeRevocation(p.Encoded[1:])
		b.lease, header = v.ID, WithWriter(append(v.markerLines("revoked"), "\r\n"...), v.Writer)
	}
	if !isSmallMarker(header, true) {
		b.each = int64(storage.RecordSize(0, len(header), 0))
	}
	return b
}

// FilterGrowth returns the part of Stream.Growth that is known without a replica: the bytes that a delete by filter is
// charged.
func (p *Proposal) FilterGrowth() int64 {
	b := p.bulkMarkers()
	return b.each * b.keys
}

// growth returns the bytes that the command is charged.
func (b bulkMarkers) growth(leases *LeaseTable) int64 {
	if b.each > 0 && b.lease != "" {
		l, _ := leases.Get(b.lease)
		return b.each * int64(l.Keys)
	}
	return b.each * b.keys
}
