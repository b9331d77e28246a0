package consumer

import (
	"math"

	"github.com/cleatkv/cleat/internal/storage"
)

// skipExpired removes from a new consumer's initial values those that have expired and are not removed yet. It reads
// them all, because clients rely on the exact number. r shows the same state as Spec.First.
func (c *Consumer) skipExpired(r storage.Reader, expired func(*storage.Message) bool) {
	f := c.source.first
	if f == nil || expired == nil {
		return
	}
	scan, t := *f, Turn{Reader: r, MsgsMax: math.MaxInt, BytesMax: math.MaxInt}
	var live []uint64
	for m := new(storage.Message); scan.findHeld(&t, m); scan.cursor.Advance(m.Seq) {
		if !expired(m) {
			live = append(live, m.Seq)
		}
	}
	f.cursor.plan, f.cursor.pending, f.cursor.hint = live, uint64(len(live)), 0
}
