package index

import (
	"encoding/binary"
	"math/bits"
)

// table is a list of rows of up to tableColumns numbers, packed. Each column has a base, the least
// value in it or less, and a width in bytes just large enough for what its values are above it; a
// column whose values are all the same takes no room in the rows:
//
//	row: | column 0: value-base, width 0 to 8 | column 1 ... |
//
// A value that does not fit makes the whole table be repacked; tables are small.
type table struct {
	base [tableColumns]uint64
	off  [tableColumns + 1]uint8 // where each column begins in a row; the last one is the row's length
	n    uint16
	rows []byte // and tablePad bytes behind them, so that eight bytes can always be loaded
}

const (
	tableColumns = 7
	tablePad     = 8
)

// tableRow is the values of a row.
type tableRow [tableColumns]uint64

var widthMask = [9]uint64{0, 1<<8 - 1, 1<<16 - 1, 1<<24 - 1, 1<<32 - 1, 1<<40 - 1, 1<<48 - 1, 1<<56 - 1, 1<<64 - 1}

func widthOf(v uint64) uint8 {
	w := uint8(0)
	for v > widthMask[w] {
		w++
	}
	return w
}

func (t *table) len() int          { return int(t.n) }
func (t *table) rowBytes() int     { return int(t.off[tableColumns]) }
func (t *table) width(c int) uint8 { return t.off[c+1] - t.off[c] }

// get returns the value of column c in row i.
func (t *table) get(i, c int) uint64 {
	w := t.width(c)
	if w == 0 {
		return t.base[c]
	}
	at := i*t.rowBytes() + int(t.off[c])
	return t.base[c] + binary.LittleEndian.Uint64(t.rows[at:])&widthMask[w]
}

// sum returns the sum of column c.
func (t *table) sum(c int) uint64 {
	sum := uint64(t.n) * t.base[c]
	if t.width(c) > 0 {
		column, size, mask := t.rows[t.off[c]:], t.rowBytes(), widthMask[t.width(c)]
		for i := range t.len() {
			sum += binary.LittleEndian.Uint64(column[i*size:]) & mask
		}
	}
	return sum
}

// ascends reports whether column c increases from each row to the next.
func (t *table) ascends(c int) bool {
	column, size, mask := t.rows[t.off[c]:], t.rowBytes(), widthMask[t.width(c)]
	last := t.get(0, c)
	for i := 1; i < t.len(); i++ {
		v := t.base[c] + binary.LittleEndian.Uint64(column[i*size:])&mask
		if v <= last {
			return false
		}
		last = v
	}
	return true
}

// row returns all values of row i.
func (t *table) row(i int) (r tableRow) {
	for c := range r {
		r[c] = t.get(i, c)
	}
	return r
}

// put stores a value that fits.
func (t *table) put(i, c int, v uint64) {
	w := t.width(c)
	if w == 0 {
		return
	}
	at := i*t.rowBytes() + int(t.off[c])
	old := binary.LittleEndian.Uint64(t.rows[at:])
	binary.LittleEndian.PutUint64(t.rows[at:], old&^widthMask[w]|(v-t.base[c]))
}

func (t *table) fits(c int, v uint64) bool {
	return v >= t.base[c] && v-t.base[c] <= widthMask[t.width(c)]
}

// set changes the value of column c in row i.
func (t *table) set(i, c int, v uint64) {
	if !t.fits(c, v) {
		r := t.row(i)
		r[c] = v
		t.repack(&r)
	}
	t.put(i, c, v)
}

// insert makes r row i. What was there moves up.
func (t *table) insert(i int, r *tableRow) {
	for c, v := range r {
		if !t.fits(c, v) {
			t.repack(r)
			break
		}
	}
	size := t.rowBytes()
	if len(t.rows) == 0 {
		t.rows = append(t.rows, make([]byte, tablePad)...)
	}
	t.rows = append(t.rows, make([]byte, size)...)
	copy(t.rows[(i+1)*size:], t.rows[i*size:len(t.rows)-size])
	t.n++
	for c, v := range r {
		t.put(i, c, v)
	}
}

// remove takes row i out.
func (t *table) remove(i int) {
	size := t.rowBytes()
	t.rows = append(t.rows[:i*size], t.rows[(i+1)*size:]...)
	t.n--
}

// truncate leaves the first n rows.
func (t *table) truncate(n int) {
	t.n = uint16(n)
	t.rows = append(t.rows[:n*t.rowBytes()], make([]byte, tablePad)...)
}

// skip leaves out the first n rows.
func (t *table) skip(n int) {
	t.n -= uint16(n)
	t.rows = append(t.rows[:0], t.rows[n*t.rowBytes():]...)
}

// repack makes the columns fit one more row, and leaves those as they are that do: a key that is overwritten again and again
// needs the same room each time. With nil it makes all columns as narrow as they can be.
func (t *table) repack(more *tableRow) {
	next := table{base: t.base}
	for c := range next.base {
		width := t.width(c)
		if more == nil || !t.fits(c, more[c]) {
			least, most := t.bounds(c, more)
			next.base[c], width = least, widthOf(most-least)
		}
		next.off[c+1] = next.off[c] + width
	}
	size := next.rowBytes()
	next.n = t.n
	next.rows = make([]byte, t.len()*size+tablePad, (t.len()+1)*size+tablePad)
	for c := range next.base {
		for i := 0; i < t.len() && next.width(c) > 0; i++ {
			next.put(i, c, t.get(i, c))
		}
	}
	*t = next
}

// bounds returns the least and the greatest value of column c, in the rows and one more if there is one.
func (t *table) bounds(c int, more *tableRow) (least, most uint64) {
	if more != nil {
		least = more[c]
	} else if t.n > 0 {
		least = t.get(0, c)
	}
	most = least
	for i := range t.len() {
		v := t.get(i, c)
		least, most = min(least, v), max(most, v)
	}
	return least, most
}

// clone returns a copy with room for more rows.
func (t *table) clone(more int) table {
	c := *t
	c.rows = append(make([]byte, 0, len(t.rows)+more*t.rowBytes()), t.rows...)
	return c
}

// search returns the first row whose column c is at least v; the column must ascend.
func (t *table) search(c int, v uint64) int { return t.searchIn(c, v, t.len()) }

// searchSeq does the same for colSeq, which ascends by at least one from row to row, and often by just
// one.
func (t *table) searchSeq(v uint64) int {
	const c = colSeq
	if v <= t.base[c] {
		return 0
	}
	hi := t.len()
	if d := v - t.base[c]; d < uint64(hi) {
		if hi = int(d); t.get(hi, c) == v { // No row above this one can have it.
			return hi
		}
	}
	return t.searchIn(c, v, hi)
}

// searchIn searches the first n rows. It computes where to go on, since the branches of a search cannot be predicted.
func (t *table) searchIn(c int, v uint64, n int) int {
	if n == 0 || v <= t.base[c] {
		return 0
	}
	v -= t.base[c]
	column, size, mask := t.rows[t.off[c]:], t.rowBytes(), widthMask[t.width(c)]
	below := func(i int) int {
		_, less := bits.Sub64(binary.LittleEndian.Uint64(column[i*size:])&mask, v, 0)
		return int(less)
	}
	i := 0
	for ; n > 1; n -= n / 2 {
		i += n / 2 & -below(i+n/2)
	}
	return i + below(i)
}
