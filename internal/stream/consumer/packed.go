package consumer

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// A listing that loses its frozen view can end early, because its client counts deliveries, and most clients have no way
// to report that. A listing needs no values, so it can instead keep its remaining entries in a few bytes each.

// unpackedMax is how many entries of a packedListing are decoded at a time.
const unpackedMax = 64

// packedListing is a queue of messages without their data. Each is encoded against the previous one, with varints:
//
//	| sequence step | time step | expires | size | shared subject bytes | length-prefixed rest of the subject, header |
type packedListing struct {
	encoded  []byte
	count    uint64
	previous storage.Message
}

func (l *packedListing) push(m *storage.Message) {
	p, shared := &l.previous, 0
	for shared < min(len(m.Subject), len(p.Subject)) && m.Subject[shared] == p.Subject[shared] {
		shared++
	}
	b := binary.AppendUvarint(l.encoded, m.Seq-p.Seq)
	b = binary.AppendVarint(binary.AppendVarint(b, m.Time-p.Time), m.Expires)
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(len(m.Data)+m.Omitted)), uint64(shared))
	l.encoded = fields.AppendBytes(fields.AppendBytes(b, m.Subject[shared:]), m.Header)
	p.Seq, p.Time, p.Subject = m.Seq, m.Time, m.Subject
	l.count++
}

// pop decodes the next entries.
func (l *packedListing) pop() []storage.Message {
	all, d := make([]storage.Message, min(l.count, unpackedMax)), fields.Reader{B: l.encoded}
	for i := range all {
		m, p := &all[i], &l.previous
		m.Seq = p.Seq + d.Uvarint()
		m.Time = p.Time + d.Varint()
		m.Expires = d.Varint()
		m.Omitted = int(d.Uvarint())
		shared := p.Subject[:d.Uvarint()]
		m.Subject = shared + string(d.Bytes())
		if header := d.Bytes(); len(header) > 0 {
			m.Header = slices.Clip(header)
		}
		l.previous = *m
	}
	l.encoded, l.count = d.B, l.count-uint64(len(all))
	return all
}

// Lists reports whether the consumer has a frozen view from which it needs no values.
func (c *Consumer) Lists() bool { return c.cfg.HeadersOnly && c.HoldsFirstView() }

// Packed reports whether the consumer still has the result of PackListing.
func (c *Consumer) Packed() bool { return c.source.first != nil && c.source.first.held == nil }

// PackListing releases the frozen view of a consumer that Lists, without changing what it delivers. It returns the bytes
// that the consumer keeps instead. It does nothing if those would exceed bytesMax, or if the view cannot be read. r is the
// reader of the current turn.
func (c *Consumer) PackListing(r storage.Reader, bytesMax int) (bytes int, ok bool) {
	f := c.source.first
	scan, t := *f, Turn{Reader: r, MsgsMax: math.MaxInt, BytesMax: math.MaxInt}
	var packed packedListing
	for m := new(storage.Message); len(packed.encoded) <= bytesMax && scan.find(&t, m); scan.advance(m.Seq) {
		packed.push(m)
	}
	if t.Err != nil || len(packed.encoded) > bytesMax {
		return 0, false
	}
	f.held.Release()
	f.held, f.packed = nil, packedListing{encoded: slices.Clone(packed.encoded), count: packed.count}
	f.cursor = Cursor{filters: f.cursor.filters, next: f.cursor.next, snap: f.cursor.snap}
	f.overwritten = f.packed.pop()
	return len(packed.encoded), true
}
