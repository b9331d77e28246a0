package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// EncodeAuditedPurge returns the command for p, which must name one key and keep no revisions.
func EncodeAuditedPurge(p *Purge, writer string) []byte {
	b := binary.AppendUvarint([]byte{byte(KindAuditedPurge)}, p.Seq)
	return append(fields.AppendBytes(b, writer), p.Filter...)
}

func (a *apply) applyAuditedPurge(body []byte, r *Result) error {
	d := fields.Reader{B: body}
	seq, writer := d.Uvarint(), string(d.Bytes())
	if d.Bad {
		return errCommand
	}
	purge := Purge{Seq: seq, Filter: string(d.B)}
	if !a.needsPurgeMarker(purge) {
		return a.purge(purge, r)
	}
	p := &publish{name: purge.Filter, parsed: new(header.Parsed)}
	p.header, p.rollup = WithWriter(kv.Purge.Header(), writer), rollupSubject
	p.prior, _ = a.tx.Subject(p.name)
	if err := a.checkRoom(p, r); err != nil || r.Err != nil {
		return err
	}
	r.Purged = p.prior.Msgs
	return a.store(p, r)
}

// needsPurgeMarker reports whether the purge of one key is permitted and removes its value, in a bucket that can store
// a marker.
func (a *apply) needsPurgeMarker(p Purge) bool {
	if a.set == nil {
		return false
	}
	if c := &a.set.Config; c.Sealed || c.DenyPurge || c.Mirror != nil || c.Restoring() || c.AllowMsgCounter {
		return false
	}
	newest := newestIn(a.tx, p.Filter)
	return newest.Seq != 0 && !header.IsMarker(newest.Header) && (p.Seq == 0 || p.Seq > newest.Seq)
}
