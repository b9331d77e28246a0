package stream

import (
	"cmp"
	"encoding/binary"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// In a bucket, the expiry of a key's newest revision ends the key. Before format 16, the previous revision became
// its value again unless a marker followed. That still holds for the revisions before the bucket's switch (ADR 53).

// Lifetimes is what a bucket has recorded about the deadlines of its revisions.
type Lifetimes struct {
	KeyEndFrom uint64 `json:"key_end_from,omitempty"` // see api.StreamInfo.KeyEndFrom
	Deadlines  bool   `json:"deadlines,omitempty"`    // it has stored a deadline without allow_msg_ttl

	// These remain after a mirror's promotion.
	Origin  *api.OriginRules `json:"origin,omitempty"`  // nil until the origin has reported them
	Untimed uint64           `json:"untimed,omitempty"` // the revisions up to this one were copied without their deadlines
}

func (set *settings) isBucket() bool { return set != nil && strings.HasPrefix(set.Config.Name, "KV_") }

// KeyEndFrom returns api.StreamInfo.KeyEndFrom. Any goroutine may call it.
func (s *Stream) KeyEndFrom() uint64 {
	if set := s.settings.Load(); set != nil {
		return set.Lifetimes.KeyEndFrom
	}
	return 0
}

// HasKeyTTLs reports whether messages may have deadlines of their own. Any goroutine may call it.
func (s *Stream) HasKeyTTLs() bool {
	set := s.settings.Load()
	return set != nil && (set.Config.AllowMsgTTL || set.Lifetimes.Deadlines)
}

// NeedsKeyEnd reports whether the stream is a bucket that lacks a KindKeyEnd command. Any goroutine may call it.
func (s *Stream) NeedsKeyEnd() bool {
	set := s.settings.Load()
	return set.isBucket() && !set.Exact
}

// EncodeKeyEnd returns a KindKeyEnd command. from is 0, or the switch that a bucket takes from its backup during a restore.
func EncodeKeyEnd(from uint64) []byte { return binary.AppendUvarint([]byte{byte(KindKeyEnd)}, from) }

func (a *apply) applyKeyEnd(body []byte, _ *Result) error {
	from, _, err := takeUvarint(body)
	if err != nil || !a.set.isBucket() {
		return err
	}
	set := *a.set
	set.Exact = true
	a.carryLifetimes(&set)
	if from > 0 && set.Config.Restoring() {
		set.Lifetimes.KeyEndFrom = from
	}
	a.saveSettings(&set)
	return a.configureAllowance()
}

// carryLifetimes completes the settings that are about to replace the current ones. It records the switch as soon as the
// bucket issues its own revisions.
func (a *apply) carryLifetimes(next *settings) {
	old, last := a.set, a.tx.State().LastSeq
	if old != nil {
		next.Exact, next.Lifetimes = next.Exact || old.Exact, old.Lifetimes
		next.ShortTTLs = next.ShortTTLs || old.ShortTTLs
	}
	next.ShortTTLs = next.ShortTTLs && next.isBucket()
	next.Exact = next.Exact && next.isBucket()
	if !next.Exact || !next.issuesRevisions() {
		return
	}
	l := &next.Lifetimes
	l.KeyEndFrom = min(cmp.Or(l.KeyEndFrom, last+1), last+1)
	if old != nil && old.Config.Mirror != nil && l.Origin == nil {
		l.Untimed = last
	}
}

func (a *apply) saveLifetimes(l Lifetimes) {
	set := *a.set
	set.Lifetimes = l
	a.saveSettings(&set)
}

// endsKey reports whether the rule covers a revision. A sourced one must also be covered in its origin.
func (a *apply) endsKey(m *storage.Message) bool {
	return keyEndCovers(m, a.set.Lifetimes.KeyEndFrom, func(source string) (uint64, bool) {
		o, known := originOf(a.tx, source)
		return o.Rules.KeyEndFrom, known
	})
}

// keyEndCovers is endsKey, given the switches of the bucket and of its sources' origins.
func keyEndCovers(m *storage.Message, from uint64, inOrigin func(source string) (from uint64, known bool)) bool {
	covers := func(from, seq uint64) bool { return from != 0 && seq >= from }
	if !covers(from, m.Seq) {
		return false
	}
	if source, ok := sourceOf(m.Header); ok {
		if from, known := inOrigin(source.key); known {
			return covers(from, source.seq)
		}
	}
	return true
}

// keyDeadline returns the time at which a key ends together with its older revisions, or 0 if it does not. A read error
// makes the commit fail.
func (a *apply) keyDeadline(key storage.SubjectState) int64 {
	if key.Msgs < 2 || a.set.Lifetimes.KeyEndFrom == 0 {
		return 0
	}
	m, err := a.tx.Load(key.Last)
	if at := a.set.expiresAt(&m); err == nil && at != 0 && a.endsKey(&m) {
		return at
	}
	return 0
}

// endKey removes all revisions of a key as of a deadline.
func (a *apply) endKey(subj string, deadline int64) error {
	seqs := a.oldest(subj, 0, 1<<63)
	a.olderEnded += uint64(max(len(seqs)-1, 0))
	return a.removeSeqs(subj, seqs, reason{keyEnd: deadline, reported: true})
}

// endsAt returns when a message that is being removed has expired or will, by itself or with its key. 0 is never.
func (a *apply) endsAt(m *storage.Message, keyEnd int64) int64 {
	own := a.set.expiresAt(m)
	return min(cmp.Or(own, keyEnd), cmp.Or(keyEnd, own))
}

// endOvertaken ends a key that is written between its deadline and its expiry command. Otherwise its history and its past
// would depend on which of the two comes first.
func (a *apply) endOvertaken(p *publish) error {
	if p.prior.Msgs < 2 || !a.overdue() || a.set.Config.Restoring() || header.IsExpiryMarker(p.header) {
		return nil
	}
	deadline := a.keyDeadline(p.prior)
	if deadline == 0 || deadline > cmp.Or(p.time, a.stamp) {
		return nil
	}
	p.prior = storage.SubjectState{}
	return a.endKey(p.name, deadline)
}
