package stream

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// A copied message can be larger than what its origin has checked: it has another bucket's name, and headers that servers
// add. An origin also stores markers beyond its limit. A copy leaves those bytes out when it applies max_bytes, so it takes
// whatever an origin with the same limit has taken. Quotas count all bytes (ADR 28).

// auxAllowance holds the JSON of an allowance.
const auxAllowance = "allowance"

// addedLineMax bounds a header line that is exempt from size limits, beyond the length of its message's subject.
const addedLineMax = 1024

// allowance is the state of a bucket that has max_bytes, and is or was a copy. It outlives a promotion and the removal of a
// source, because the bucket would otherwise evict keys or refuse deletes.
type allowance struct {
	Mirror    bool `json:"mirror,omitempty"`     // it covers all messages, and not only the sourced ones
	NameBytes int  `json:"name_bytes,omitempty"` // by which a mirror's name is longer than its origin's

	Exempt    int64       `json:"exempt,omitempty"`   // the stored bytes that are not in Usage.Values
	Markers   int64       `json:"markers,omitempty"`  // see Usage
	Uncounted api.SeqSpan `json:"uncounted,omitzero"` // the revisions that those two do not include yet
}

// Usage is the size of messages as it counts against a bucket's max_bytes.
type Usage struct {
	Values  int64
	Markers int64 // each as an empty value, which is the least that its key has taken in the origin
	Stored  int64 // all bytes, as quotas count them
}

// Plus returns the sum of two sizes.
func (u Usage) Plus(v Usage) Usage {
	return Usage{u.Values + v.Values, u.Markers + v.Markers, u.Stored + v.Stored}
}

// Minus returns the difference of two sizes.
func (u Usage) Minus(v Usage) Usage {
	return Usage{u.Values - v.Values, u.Markers - v.Markers, u.Stored - v.Stored}
}

// Against returns the bytes to compare with a limit. Markers count only beyond what an origin with that limit can hold.
func (u Usage) Against(limit int64) int64 { return u.Values + max(0, u.Markers-limit) }

// Usage returns the size of the stream's messages. Any goroutine may call it.
func (s *Stream) Usage() Usage {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.allowance.Load().usage(s.engine.State())
}

// Weigh returns what a message adds to Usage. Any goroutine may call it.
func (s *Stream) Weigh(m *storage.Message) Usage { return s.allowance.Load().weigh(s.Config(), m) }

// SourcedHeader returns the header that the stream stores for that of a Copied command. Any goroutine may call it.
func (s *Stream) SourcedHeader(block []byte, source string) []byte {
	return s.settings.Load().ofSource(block, source)
}

// Allowance returns api.StreamInfo.Allowance. Any goroutine may call it.
func (s *Stream) Allowance() *int64 {
	if w := s.allowance.Load(); w != nil {
		return new(w.Exempt - Usage{Markers: w.Markers}.Against(s.Config().MaxBytes))
	}
	return nil
}

// usage returns the size of a stream with that state. w may be nil.
func (w *allowance) usage(st storage.State) Usage {
	if w == nil {
		return Usage{Values: int64(st.Bytes), Stored: int64(st.Bytes)}
	}
	// An offline repair drops messages without updating the total.
	return Usage{max(int64(st.Bytes)-w.Exempt, 0), w.Markers, int64(st.Bytes)}
}

// weigh returns the size of a message, which must not change while it is stored. w may be nil.
func (w *allowance) weigh(c *api.StreamConfig, m *storage.Message) Usage {
	stored := int64(m.Size()) + int64(m.Omitted)
	whole := Usage{Values: stored, Stored: stored}
	if w == nil {
		return whole
	}
	name := len(m.Subject)
	if _, own := ownKey(c, m.Subject); own {
		name -= w.NameBytes
	}
	if source, ok := sourceOf(m.Header); ok {
		name = max(min(name, len(source.subject)), name-len(c.Name), 0)
	} else if !w.Mirror {
		return whole
	}
	block := writersHeader(m)
	if isPlainMarker(m, block) {
		return Usage{Markers: int64(storage.RecordSize(name, 0, 0)), Stored: stored}
	}
	return Usage{Values: int64(storage.RecordSize(name, len(block), len(m.Data)+m.Omitted)), Stored: stored}
}

// writersHeader returns a copied message's header without the lines that servers may have added.
func writersHeader(m *storage.Message) []byte {
	block := m.Header
	if len(block) == 0 {
		return nil
	}
	drop := func(name string) {
		if rest := header.RemoveFirst(block, name); len(block)-len(rest) <= addedLineMax+len(m.Subject) {
			block = rest
		}
	}
	if line, _ := header.CutLeading(block, api.HeaderWriter); bytes.Contains(line, []byte(`"via":"`+api.ViaSource+`"`)) && header.Has(block, header.StreamSource) {
		drop(api.HeaderWriter)
	}
	drop(header.StreamSource)
	return withoutTTL(block)
}

// isPlainMarker reports whether a message is a marker that carries no data. block is its writersHeader.
func isPlainMarker(m *storage.Message, block []byte) bool {
	return len(m.Data)+m.Omitted == 0 && header.IsMarker(block) && len(block)-AuditBytes(block) <= smallMarkerMax
}

func (p *publish) message() *storage.Message {
	return &storage.Message{Subject: p.name, Header: p.header, Data: p.data}
}

func (a *apply) weigh(m *storage.Message) Usage { return a.allowance.weigh(&a.set.Config, m) }

// usedBytes returns the size to compare with max_bytes.
func (a *apply) usedBytes() uint64 {
	return uint64(a.allowance.usage(a.tx.State()).Against(a.set.Config.MaxBytes))
}

// account adds a message to the allowance, or subtracts it if sign is -1.
func (a *apply) account(m *storage.Message, sign int64) {
	if w := a.allowance; w != nil {
		u := a.weigh(m)
		w.Exempt, w.Markers = w.Exempt+sign*(int64(m.Size())-u.Values), w.Markers+sign*u.Markers
	}
}

// unaccount must precede the removal of a message. A read error makes the commit fail.
func (a *apply) unaccount(seq uint64) {
	if w := a.allowance; w == nil || w.Uncounted.First() <= seq && seq <= w.Uncounted.Last() {
		return
	}
	if m, err := a.tx.Load(seq); err == nil {
		a.account(&m, -1)
	}
}

// configureAllowance starts or ends the allowance to match the configuration.
func (a *apply) configureAllowance() error {
	switch c := &a.set.Config; {
	case !a.set.Exact || c.MaxBytes <= 0:
		a.allowance = nil
	case a.allowance == nil && len(c.Origins()) > 0:
		a.allowance = &allowance{Mirror: c.Mirror != nil, Uncounted: api.SeqSpan{1, a.tx.State().LastSeq}}
		if c.Mirror != nil {
			a.allowance.NameBytes = max(0, len(c.Name)-max(len(c.Mirror.Name), len("KV_")))
		}
		return a.countAllowance()
	}
	return nil
}

func (w *allowance) counting() bool { return w != nil && w.Uncounted != api.SeqSpan{} }

// countAllowance adds a bounded number of the messages that were stored before the allowance began.
func (a *apply) countAllowance() error {
	w := a.allowance
	for n, size := 0, uint64(0); w.counting() && n < adoptMessagesMax && size < adoptBytesMax; n++ {
		seq, _, ok := a.tx.NextSeq(nil, w.Uncounted.First())
		if !ok || seq > w.Uncounted.Last() {
			w.Uncounted = api.SeqSpan{}
			break
		}
		m, err := a.tx.Load(seq)
		if err != nil {
			return fmt.Errorf("stream: load message %d: %w", seq, err)
		}
		a.account(&m, 1)
		w.Uncounted[0], size = seq+1, size+m.Size()
	}
	return nil
}

func (a *apply) applyCountAllowance([]byte, *Result) error {
	if !a.allowance.counting() {
		return nil
	}
	if err := a.countAllowance(); err != nil || a.allowance.counting() {
		return err
	}
	return a.trim(a.set) // Eviction has waited for the count.
}

// saveAllowance runs at the end of a log entry, and reports whether the allowance has changed.
func (a *apply) saveAllowance() bool {
	switch was := a.s.allowance.Load(); {
	case a.allowance == nil && was == nil, a.allowance != nil && was != nil && *a.allowance == *was:
		return false
	case a.allowance == nil:
		a.tx.DeleteAux(auxAllowance)
	default:
		a.tx.SetAux(auxAllowance, appendJSON(nil, a.allowance))
	}
	return true
}

func (s *Stream) loadAllowance() error {
	var w *allowance
	if b, ok := s.engine.Aux(auxAllowance); ok {
		if err := json.Unmarshal(b, &w); err != nil {
			return fmt.Errorf("stream: malformed allowance record: %w", err)
		}
	}
	s.allowance.Store(w)
	return nil
}
