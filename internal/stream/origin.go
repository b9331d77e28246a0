package stream

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// auxOrigin, followed by a source's key, holds the JSON of an originRecord.
const auxOrigin = "origin/"

// Origin holds the terms on which a bucket copies another one.
type Origin struct {
	Rules api.OriginRules `json:"rules,omitzero"` // zero if the origin has not reported them

	// CatchUp is a revision of the origin at which it fits into a copy that is full. Until then, the copy holds both
	// new values and those that are about to be deleted, so it may use twice its size limit.
	CatchUp uint64 `json:"catch_up,omitempty"`
}

type originRecord struct {
	Origin
	Omitted *CopyGap `json:"omitted,omitempty"` // covers every catch-up of a mirror, which leaves out superseded values
	Outage  Outage   `json:"outage,omitzero"`
}

type originCommand struct {
	Source string `json:"source"` // api.StreamSource.Key
	Origin
}

// EncodeOrigin returns a KindOrigin command.
func EncodeOrigin(source string, o Origin) []byte {
	return appendJSON([]byte{byte(KindOrigin)}, originCommand{source, o})
}

func (a *apply) applyOrigin(body []byte, r *Result) error {
	var c originCommand
	if err := json.Unmarshal(body, &c); err != nil {
		return fmt.Errorf("%w: %w", errCommand, err)
	}
	if !a.set.isBucket() || !a.set.sources[c.Source] && a.set.Config.Mirror == nil && !a.set.Config.Restoring() {
		r.Err = api.ErrBadRequest
		return nil
	}
	record, _ := originOf(a.tx, c.Source)
	mirror, last := a.set.Config.Mirror != nil, a.tx.State().LastSeq
	if mirror && c.CatchUp > last {
		gap := CopyGap{Seqs: api.SeqSpan{last + 1, c.CatchUp}, Time: a.now(), Mirrored: true}
		if record.Omitted != nil {
			gap.Seqs[0] = record.Omitted.Seqs.First()
		}
		record.Omitted = &gap
	}
	record.Origin = c.Origin
	a.tx.SetAux(auxOrigin+c.Source, appendJSON(nil, &record))
	if l := a.set.Lifetimes; mirror && c.Rules != (api.OriginRules{}) {
		if l.Origin == nil && c.Rules.KeyTTLs {
			l.Untimed = last
		}
		l.Origin, l.KeyEndFrom = &c.Rules, c.Rules.KeyEndFrom
		a.saveLifetimes(l)
	}
	return nil
}

// Origin returns the recorded terms of a mirror or source. Any goroutine may call it.
func (s *Stream) Origin(key string) (o Origin, recorded bool) {
	record, recorded := originOf(s.engine, key)
	return record.Origin, recorded
}

func originOf(r storage.Reader, key string) (record originRecord, ok bool) {
	b, ok := r.Aux(auxOrigin + key)
	ok = ok && json.Unmarshal(b, &record) == nil
	return record, ok
}

// Rules returns what the stream reports to its copies. A mirror passes on its origin's. Any goroutine may call it.
func (s *Stream) Rules() (r api.OriginRules) {
	set := s.settings.Load()
	if set == nil {
		return r
	}
	r = api.RulesOf(&set.Config)
	r.KeyEndFrom, r.KeyTTLs = cmp.Or(r.KeyEndFrom, set.Lifetimes.KeyEndFrom), s.HasKeyTTLs()
	if o := set.Lifetimes.Origin; o != nil && set.Config.Mirror != nil {
		r.KeyTTLs, r.KeepTTL, r.MarkerTTL, r.MaxAge = r.KeyTTLs || o.KeyTTLs, o.KeepTTL, o.MarkerTTL, o.Shorter(r.MaxAge)
	}
	return r
}

// ImpliedDeadline returns the deadline of a message whose origin has per-key TTLs, but does not report deadlines. history
// is the origin's, or nil. A message that the origin itself has copied may have a TTL header without a deadline, so it
// gets none.
func ImpliedDeadline(m *storage.Message, history *api.History) int64 {
	at := header.Deadline(m.Header, m.Time)
	if at == 0 || header.Has(m.Header, header.StreamSource) || m.Seq <= history.LastMirrored() {
		return 0
	}
	return at
}

// provenance is a parsed sourceValue.
type provenance struct {
	key, subject string
	seq          uint64
}

// sourceOf returns where a source has copied a message from.
func sourceOf(block []byte) (provenance, bool) {
	value := header.Get(block, header.StreamSource)
	if len(value) == 0 {
		return provenance{}, false
	}
	parts := strings.Split(string(value), " ")
	if len(parts) != 5 {
		return provenance{}, false
	}
	seq, err := strconv.ParseUint(parts[1], 10, 64)
	return provenance{parts[0] + " " + parts[2] + " " + parts[3], parts[4], seq}, err == nil
}
