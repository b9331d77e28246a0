package stream

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// This file applies a bucket's size limits to the messages that it copies, from format 16 on. A message that can
// never fit is skipped and reported. One that does not fit now is refused, and the copier waits.

// Skips reports whether the bucket can never store a copied message. Any goroutine may call it.
func (s *Stream) Skips(m *storage.Message) bool {
	return s.allowance.Load().exceedsLimits(s.Config(), m)
}

// exceedsLimits is isTooLarge without the bytes that the origin has not counted either. w may be nil.
func (w *allowance) exceedsLimits(c *api.StreamConfig, m *storage.Message) bool {
	value := len(m.Data) + m.Omitted
	if c.MaxBytes > 0 && w.weigh(c, m).Values > c.MaxBytes || len(m.Header) > headerBytesMax+2*addedLineMax+len(m.Subject) {
		return true
	}
	if c.MaxMsgSize < 0 || len(m.Header)+value <= int(c.MaxMsgSize) {
		return false
	}
	block := writersHeader(m)
	if isPlainMarker(m, block) {
		return false
	}
	if l, ok := parseLease(string(header.Get(block, api.HeaderSession))); ok && l.Session() {
		block = header.RemoveFirst(block, api.HeaderSession)
	}
	if AuditBytes(m.Header) > 0 {
		block = header.RemoveFirst(block, api.HeaderWriter)
		if len(header.Get(block, api.HeaderMessage)) <= api.MessageBytesMax {
			block = header.RemoveFirst(block, api.HeaderMessage)
		}
	}
	return len(nilIfEmpty(block))+value > int(c.MaxMsgSize)
}

// checkCopyRoom is checkRoom for the message that has revision seq in an origin.
func (a *apply) checkCopyRoom(source string, seq uint64, p *publish, r *Result) (err error) {
	if a.allowance != nil && !p.fits {
		r.Err, err = a.checkCopiedBytes(source, seq, p)
		p.fits = true
	}
	if err != nil || r.Err != nil {
		return err
	}
	return a.checkRoom(p, r)
}

// checkCopiedBytes applies max_bytes to messages that are stored together. seq is the first one's revision in the origin.
// Messages that only delete or shrink values always fit, because a full copy could otherwise never get smaller.
func (a *apply) checkCopiedBytes(source string, seq uint64, all ...*publish) (*api.Error, error) {
	c := &a.set.Config
	before := a.allowance.usage(a.tx.State())
	after := before
	for _, p := range all {
		after = after.Plus(a.weigh(p.message()))
	}
	if c.Discard != api.DiscardNew || after.Against(c.MaxBytes) <= c.MaxBytes {
		return nil, nil
	}
	f := Forecast{Total: before, Config: c, Stored: func(subj string) ([]Weighed, error) { return a.allowance.revisions(a.tx, c, subj) }}
	deletes := true
	for _, p := range all {
		size := a.weigh(p.message())
		replaced, err := f.Add(p.message(), size)
		if err != nil {
			return nil, err
		}
		deletes = deletes && size.Values == 0 && replaced.Values > 0
	}
	excess := f.Total.Against(c.MaxBytes) - c.MaxBytes
	if deletes || excess <= max(0, before.Against(c.MaxBytes)-c.MaxBytes) {
		return nil, nil
	}
	if o, _ := originOf(a.tx, source); seq <= o.CatchUp && excess <= c.MaxBytes {
		return nil, nil
	}
	return api.ErrStoreFailed.With("maximum bytes exceeded"), nil
}

// auxSkipped is the prefix of the timedRecords of skipped values. The key has hashes of the source and the subject. due is
// the time of the skip, first the revision in the origin, and last the value's deadline or 0.
const auxSkipped = "skipped/"

// skippedMax bounds those records. Beyond it, a source has one record without a subject, which only an operator clears.
const skippedMax = 1024

func skippedPrefix(source string) string { return fmt.Sprintf("%x/", xxh3.HashString(source)) }

func skippedKey(source, subj string) string {
	return skippedPrefix(source) + strconv.FormatUint(xxh3.HashString(subj), 16)
}

// noteSkipped records that the bucket lacks the value that has revision seq in an origin.
func (a *apply) noteSkipped(source string, seq uint64, p *publish) {
	if !a.set.Exact {
		return
	}
	x := &a.s.skipped
	record := timedRecord{key: skippedKey(source, p.name), due: a.stamp, first: seq, last: uint64(max(p.ttl.at, 0))}
	x.take(a.tx, record.key)
	if oldest := x.earliest(); x.size() >= skippedMax && !oldest.unresolved(&a.set.Config, a.stamp) {
		x.take(a.tx, oldest.key)
	} else if x.size() >= skippedMax {
		record.key, record.last = skippedPrefix(source), 0
	}
	x.put(a.tx, record)
}

// clearSkipped forgets a skipped value, because the origin has replaced or removed the key's revisions up to seq.
func (a *apply) clearSkipped(source, subj string, seq uint64) {
	if x := &a.s.skipped; x.size() > 0 {
		if key := skippedKey(source, subj); x.byKey[key].first <= seq {
			x.take(a.tx, key)
		}
	}
}

// unresolved reports whether a skipped value has neither expired nor been accepted as lost.
func (r timedRecord) unresolved(c *api.StreamConfig, now int64) bool {
	accepted, _ := time.Parse(time.RFC3339, c.Metadata[api.MetadataAcceptMissed]) // It is valid or absent.
	return time.Unix(0, r.due).After(accepted) && (r.last == 0 || int64(r.last) > now)
}

// Skipped returns the values of an origin that the bucket lacks at a log time, or nil. Any goroutine may call it.
func (s *Stream) Skipped(source string, now int64) (all *api.Skipped) {
	if s.skipped.size() == 0 {
		return nil
	}
	prefix := auxSkipped + skippedPrefix(source)
	s.engine.AuxRange(prefix, func(key string, b []byte) bool {
		if r := readTimedRecord(key, &fields.Reader{B: b}); r.unresolved(s.Config(), now) {
			all = cmp.Or(all, new(api.Skipped))
			all.Keys, all.More = all.Keys+1, all.More || key == prefix
			if at := time.Unix(0, r.due).UTC(); at.After(all.Time) || at.Equal(all.Time) && r.first > all.Revision {
				all.Revision, all.Time = r.first, at
			}
		}
		return true
	})
	return all
}

// Lacks reports whether the bucket has skipped an origin's latest value of a key. Any goroutine may call it.
func (s *Stream) Lacks(source, subj string) bool {
	_, ok := s.engine.Aux(auxSkipped + skippedKey(source, subj))
	return ok
}
