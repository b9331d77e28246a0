package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// PurgesKey reports whether p, as a purge of the named stream, is about one key of a bucket.
func (p *Purge) PurgesKey(stream string) bool {
	return kv.IsBucket(stream) && subject.ValidLiteral(p.Filter)
}

// EncodeKeyPurge wraps command, which carries out p.
func EncodeKeyPurge(p *Purge, command []byte) []byte {
	b := binary.AppendUvarint(binary.AppendUvarint([]byte{byte(KindKeyPurge)}, p.Seq), p.Keep)
	return append(fields.AppendBytes(b, p.Filter), command...)
}

func decodeKeyPurge(body []byte) (p Purge, command []byte) {
	d := fields.Reader{B: body}
	p = Purge{Seq: d.Uvarint(), Keep: d.Uvarint(), Filter: string(d.Bytes())}
	if d.Bad {
		return p, nil
	}
	return p, d.B
}

func (a *apply) applyKeyPurge(body []byte, r *Result) (err error) {
	p, command := decodeKeyPurge(body)
	age, refused := a.set.compactAge(CompactBySetting)
	if refused != nil || len(command) == 0 {
		return a.execute(command, r)
	}
	a.purged = true // Even if nothing is left to remove, earlier values may be on disk.
	newest := newestIn(a.tx, p.Filter)
	live := newest.Seq != 0 && !header.IsMarker(newest.Header)
	marker := newest.Seq
	switch {
	case p.Seq > 0:
		if marker = a.boundingMarker(p); marker == 0 || marker == newest.Seq {
			return a.execute(command, r)
		}
	case age == 0:
		return a.execute(command, r)
	case live && p.Keep == 0:
		if at := a.set.expiresAt(&newest); at == 0 || at > a.stamp {
			r.Err = api.ErrPurgeLive
		}
		return nil // An expired value is left to expiry, which may owe watchers a marker.
	case !live:
		if lock := lockOf(a.tx, p.Filter); newest.Seq == 0 || lock.undated || lock.inUse(a.stamp) {
			return nil // If the server has compacted the key first, its retained values must stay.
		}
		return a.execute(command, r)
	}
	// The key has changed since the client saw its marker. Remove what was asked for, but erase no retained value.
	defer a.retainer.compacting()()
	r.Purged, err = a.purgeMatching(p, compactionOf(marker))
	return err
}

// boundingMarker returns the key's marker at or just below the bound of a purge, whether it is stored or retained, or 0.
func (a *apply) boundingMarker(p Purge) uint64 {
	for _, seq := range []uint64{p.Seq, p.Seq - 1} {
		m, ok, _ := found(a.tx.Load(seq)) // A read error makes Commit fail.
		if !ok && a.retainer != nil {
			m = a.retainer.archive.Retained(seq)
		}
		if m.Subject == p.Filter && header.IsMarker(m.Header) {
			return seq
		}
	}
	return 0
}
