package disk

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// file is an encrypted file that is open, once for all who have it open.
//
// An append rewrites the last block, which is not full, and so puts at risk what was synced before: a power cut
// may leave a mix of the old block and the new one, and that does not open. A plain file has no such risk, and the
// layers above rely on it. So each sync saves the last block a second time, as a shadow, in turn in one of two places;
// the one that is in force stays until the next sync has ended. A block that does not open is read from its shadow.
//
// The same holds for others that are rewritten in part, but no shadow of them is there. It is written and synced first,
// with what the block is going to hold. That is rare: records are erased so, and the ends of files that a crash left.
//
// Segments of the Raft log need no shadows: their sectors of 512 bytes are blocks, and each is written once, where zeros
// were. But the log has to tell what a power cut tore from damage. So in its files blocks of zeros are zeros on the disk, and
// a block that does not open since a part of it is zeros yet reads as zeros: it was never written whole.
type file struct {
	fs   *Encrypted
	refs int // guarded by fs.mu, and
	name string

	key       atomic.Pointer[fileKey] // of the last block that was opened
	log       bool
	corrected atomic.Int32 // blocks that correct was called for

	mu   sync.RWMutex
	size int64
	w    *writer // of those who write, nil if nobody does
}

type writer struct {
	*sealer
	bare bool // the file is empty on the disk, without even a beginning

	// held is a block as it was written last, or as it is to be if writing it failed. So an append does not read, and
	// readers never meet a block that is just being written.
	held struct {
		number  int64
		content []byte
	}

	synced  int64 // blocks below may be on the disk
	changed bool  // there were writes since the last sync,
	rewrote bool  // and some of them over something

	version uint64 // of the last shadow
	force   int    // which of the two is in force
	covers  int64  // and the block that it is of, -1 if of none
	failed  error  // a sync that nobody above knows of failed
}

const logName = ".wal" // is in the names of segments of the Raft log, wherever they lie

func (f *file) end() int64 { return (f.size + blockBytes - 1) / blockBytes }

// length is how much a block holds.
func (f *file) length(number int64) int { return int(min(blockBytes, f.size-number*blockBytes)) }

// buffers are for what is on its way between a file and its blocks.
var buffers = sync.Pool{New: func() any {
	b := make([]byte, 2*runBlocks*sealedBytes)
	return &buffer{raw: b[: 0 : len(b)/2], there: b[len(b)/2 : len(b)/2]}
}}

type buffer struct {
	raw   []byte
	there []byte
	block [blockBytes]byte
	aad   [8]byte
}

// runBlocks is how many blocks are read or written at a time.
const runBlocks = 128

// readAt reads from the file that disk has open.
func (f *file) readAt(disk vfs.File, p []byte, at int64) (n int, err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	b := buffers.Get().(*buffer)
	defer buffers.Put(b)
	whole := len(p)
	p = p[:max(0, min(int64(whole), f.size-at))]
	for n < len(p) && err == nil {
		var k int
		k, err = f.readRun(disk, b, p[n:], at+int64(n))
		n += k
	}
	if err == nil && n < whole {
		err = io.EOF
	}
	return n, err
}

func (f *file) readRun(disk vfs.File, b *buffer, p []byte, at int64) (n int, err error) {
	first := at / blockBytes
	last := min((at+int64(len(p))-1)/blockBytes, first+runBlocks-1)
	raw := b.raw[:place(last)-place(first)+int64(f.length(last)+sealBytes)]
	if k, err := disk.ReadAt(raw, place(first)); err == io.EOF {
		clear(raw[k:]) // The file was cut.
	} else if k < len(raw) {
		return 0, err
	}
	for number := first; number <= last; number++ {
		length := f.length(number)
		block := raw[(number-first)*sealedBytes:][:length+sealBytes]
		in := int(at + int64(n) - number*blockBytes)
		if in == 0 && len(p)-n >= length {
			f.readBlock(disk, b, p[n:n+length], block, number)
			n += length
			continue
		}
		f.readBlock(disk, b, b.block[:length], block, number)
		n += copy(p[n:], b.block[in:length])
	}
	return n, nil
}

// readBlock fills p with what a block holds, which raw is on the disk.
func (f *file) readBlock(disk vfs.File, b *buffer, p, raw []byte, number int64) {
	if f.w != nil && f.w.held.number == number && f.w.held.content != nil {
		clear(p[copy(p, f.w.held.content):])
		return
	}
	if f.open(p[:0:len(p)], raw, &b.aad, number) {
		return
	}
	if isZero(raw) {
		clear(p)
		return
	}
	if s := f.shadowOf(disk, number); s != nil {
		clear(p[copy(p, s.content):])
	} else if torn(raw, place(number)) {
		clear(p)
	} else if !f.correct(p, raw, &b.aad, number) {
		damaged(p)
	}
}

// correct opens a block of which one bit is flipped. In a plain file that harms a record, here it would harm those beside it,
// too; but only the right block opens, so the bit can be found by trying. The rest of the file is spared that if there is
// more damage than a bit here and there.
func (f *file) correct(p, raw []byte, aad *[8]byte, number int64) bool {
	if f.corrected.Add(1) > correctMax {
		return false
	}
	for i := range raw {
		for bit := byte(1); bit != 0; bit <<= 1 {
			raw[i] ^= bit
			ok := f.open(p[:0:len(p)], raw, aad, number)
			raw[i] ^= bit
			if ok {
				f.fs.ring.report(fmt.Sprintf("%s has a flipped bit at offset %d; the data was recovered, but the disk may be failing", f.name, place(number)+int64(i)))
				return true
			}
		}
	}
	return false
}

const correctMax = 16 // blocks, each time that the file is opened; one takes about a millisecond

// open opens a block into p, which has room for it.
func (f *file) open(p, raw []byte, aad *[8]byte, number int64) bool {
	id := prefix(raw[:prefixBytes])
	k := f.key.Load()
	if k == nil || k.prefix != id {
		if k = f.fs.ring.file(id); k == nil {
			return false
		}
	}
	_, ok := k.open(p, raw, aad, number)
	if ok {
		f.key.Store(k)
	}
	return ok
}

// shadows reads the shadows of the file, the newest last.
func (f *file) shadows(disk vfs.File) (found []shadow) {
	if f.log {
		return nil
	}
	raw := make([]byte, 2*shadowBytes)
	if n, _ := disk.ReadAt(raw, shadowsAt); n < len(raw) {
		return nil
	}
	for i := range 2 {
		sealed := raw[i*shadowBytes:][:shadowHead+sealedBytes]
		content := make([]byte, shadowHead+blockBytes)
		if !isZero(sealed[:prefixBytes]) && f.open(content[:0], sealed, new([8]byte), shadowNumber+int64(i)) {
			found = append(found, decodeShadow(content, i))
		}
	}
	slices.SortFunc(found, func(a, b shadow) int { return cmp.Compare(a.version, b.version) })
	return found
}

// shadowOf returns the newest shadow of a block.
func (f *file) shadowOf(disk vfs.File, number int64) *shadow {
	for _, s := range slices.Backward(f.shadows(disk)) {
		if s.number == number {
			return &s
		}
	}
	return nil
}

// writeAt writes to the file that disk has open.
func (f *file) writeAt(disk vfs.File, p []byte, at int64) (n int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.w.failed != nil {
		return 0, f.w.failed
	}
	// What is left out reads as zeros, also in the block that was the last one.
	if rest := -f.size & (blockBytes - 1); at > f.size && rest > 0 {
		if _, err := f.write(disk, zeros[:min(rest, at-f.size)], f.size); err != nil {
			return 0, err
		}
	}
	for n < len(p) && err == nil {
		var k int
		k, err = f.write(disk, p[n:], at+int64(n))
		n += k
	}
	return n, err
}

// write writes as much as can be written at once: whole blocks, or one in part.
func (f *file) write(disk vfs.File, p []byte, at int64) (n int, err error) {
	f.w.changed = true
	f.w.rewrote = f.w.rewrote || at < f.size
	number, in := at/blockBytes, int(at%blockBytes)
	p = p[:min(len(p), runBlocks*blockBytes-in)]
	if end := at + int64(len(p)); in == 0 && (end >= f.size || len(p) >= blockBytes) {
		if end < f.size {
			p = p[:len(p)&^(blockBytes-1)] // The rest is a part of a block.
		}
		return f.store(disk, p, number)
	}
	block := make([]byte, 0, blockBytes)
	if number < f.end() {
		if block = block[:f.length(number)]; number == f.w.held.number && f.w.held.content != nil {
			copy(block, f.w.held.content)
		} else if err := f.load(disk, block, number); err != nil {
			return 0, err
		}
	}
	old := len(block)
	n = min(len(p), blockBytes-in)
	block = block[:max(old, in+n)]
	before := f.w.held
	if old > 0 {
		before.number, before.content = number, append([]byte(nil), block[:old]...)
	}
	copy(block[in:], p[:n])
	if old > 0 {
		if err := f.cover(disk, block, number); err != nil {
			return 0, err
		}
	}
	if _, err := f.store(disk, block, number); err != nil {
		f.w.held = before // On the disk it may be a mix now.
		return 0, err
	}
	return n, nil
}

// load reads a block that is to be written in part.
func (f *file) load(disk vfs.File, block []byte, number int64) error {
	b := buffers.Get().(*buffer)
	defer buffers.Put(b)
	raw := b.raw[:len(block)+sealBytes]
	if n, err := disk.ReadAt(raw, place(number)); n < len(raw) && err != io.EOF {
		return err
	} else if n < len(raw) {
		clear(raw[n:])
	}
	f.readBlock(disk, b, block, raw, number)
	return nil
}

// store seals blocks and writes them. If it fails, n is how much of them was written.
func (f *file) store(disk vfs.File, p []byte, number int64) (n int, err error) {
	w := f.w
	if w.bare {
		if _, err := disk.WriteAt(appendMarks(nil, w.prefix), 0); err != nil {
			return 0, err
		}
		w.bare = false
	}
	b := buffers.Get().(*buffer)
	defer buffers.Put(b)
	raw := b.raw[:0]
	there := b.there[:0]
	if number < w.synced {
		there = there[:lengthOf(int64(len(p)))-headBytes]
		k, _ := disk.ReadAt(there, place(number)) // What can not be read is rewritten.
		there = there[:k]
	}
	last := number
	for rest := p; len(rest) > 0; last++ {
		block := rest[:min(len(rest), blockBytes)]
		old := there[:min(len(there), len(block)+sealBytes)]
		switch {
		case f.holds(old, block, b, last):
			raw = append(raw, old...)
		case f.log && len(block) == blockBytes && isZero(block):
			raw = append(raw, zeros[:]...)
		default:
			raw = w.seal(raw, block, last)
		}
		rest, there = rest[len(block):], there[len(old):]
	}
	last--
	k, err := disk.WriteAt(raw, place(number))
	if err != nil {
		n = k / sealedBytes * blockBytes
		f.size = max(f.size, number*blockBytes+int64(n))
		return n, err
	}
	f.size = max(f.size, number*blockBytes+int64(len(p)))
	if held := p[(last-number)*blockBytes:]; len(held) < blockBytes {
		w.held.number, w.held.content = last, append(w.held.content[:0], held...)
	} else if number <= w.held.number && w.held.number <= last {
		w.held.content = nil
	}
	return len(p), nil
}

// holds reports whether a block is on the disk as it is to be. Then it stays: a caller that writes the same again, to be sure of it,
// relies on it that this does no harm whenever the power fails.
func (f *file) holds(raw, block []byte, b *buffer, number int64) bool {
	return len(raw) == len(block)+sealBytes && !isZero(raw) &&
		f.open(b.block[:0], raw, &b.aad, number) && bytes.Equal(b.block[:len(block)], block)
}

// cover sees to it that a block that is about to be rewritten in part can be read whatever a power cut makes of it.
func (f *file) cover(disk vfs.File, block []byte, number int64) error {
	w := f.w
	if number >= w.synced || number == w.covers {
		return nil
	}
	err := f.saveShadow(disk, block, number)
	if err == nil {
		err = disk.Sync()
	}
	if err != nil {
		w.failed = fmt.Errorf("an earlier sync failed: %w", err)
		return err
	}
	w.force, w.covers, w.synced = 1-w.force, number, f.end()
	return nil
}

// saveShadow writes a shadow to the place that is not in force.
func (f *file) saveShadow(disk vfs.File, block []byte, number int64) error {
	w := f.w
	w.version++
	s := shadow{version: w.version, number: number, content: block}
	i := 1 - w.force
	_, err := disk.WriteAt(w.seal(nil, s.encode(), shadowNumber+int64(i)), shadowsAt+int64(i)*shadowBytes)
	return err
}

// sync runs do, which syncs the file that disk has open, and reports whether all of it is durable then.
func (f *file) sync(disk vfs.File, do func() (full bool, err error)) (bool, error) {
	covers, saved, err := f.beforeSync(disk)
	if err != nil {
		return false, err
	}
	full, err := do()
	if err != nil || !full {
		return full, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	w := f.w
	if saved {
		w.force = 1 - w.force
	}
	w.covers, w.changed = covers, false
	if !w.rewrote || w.version == 0 {
		return true, nil
	}
	// What was overwritten, to erase it perhaps, is not to be left in a shadow.
	w.rewrote = false
	for i := range 2 {
		if saved && i == w.force {
			continue
		}
		if _, err := disk.WriteAt(zeros[:], shadowsAt+int64(i)*shadowBytes); err != nil {
			return false, err
		}
	}
	return do()
}

// beforeSync saves the last block, if it is not full and has changed. It returns which block will have a shadow once the
// sync has ended, or -1.
func (f *file) beforeSync(disk vfs.File) (covers int64, saved bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	w := f.w
	if w.failed != nil || !w.changed {
		return w.covers, false, w.failed
	}
	w.synced = f.end()
	if f.size%blockBytes == 0 {
		return -1, false, nil
	}
	last := f.size / blockBytes
	block := make([]byte, f.length(last))
	if w.held.number == last && w.held.content != nil {
		copy(block, w.held.content)
	} else if err := f.load(disk, block, last); err != nil {
		return -1, false, err
	}
	return last, true, f.saveShadow(disk, block, last)
}

// startWriting makes the file ready to be written, and heals what a power cut left.
func (f *file) startWriting(disk vfs.File, length int64, found []prefix) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.w != nil {
		return nil
	}
	w := &writer{bare: length == 0, synced: f.end(), covers: -1}
	for _, p := range found {
		if p.keyID() == f.fs.ring.newest().ID {
			w.sealer = newSealer(f.fs.ring.file(p))
			break
		}
	}
	if w.sealer == nil {
		w.sealer = newSealer(f.fs.ring.file(f.fs.ring.newest().newPrefix()))
	}
	f.w = w
	if w.bare {
		return nil
	}
	heal := f.healBlocks
	if f.log {
		heal = f.healLog
	}
	healed, err := heal(disk)
	if err == nil && healed {
		err = disk.Sync()
	}
	if err != nil {
		f.w = nil
	}
	return err
}

// healBlocks rewrites blocks that a power cut tore, from their shadows: these are needed for others now.
func (f *file) healBlocks(disk vfs.File) (healed bool, err error) {
	w := f.w
	found := f.shadows(disk)
	for i, s := range found {
		w.version, w.force, w.covers = s.version, s.place, -1
		if s.number >= f.end() || i == 0 && len(found) > 1 && found[1].number == s.number {
			continue
		}
		content := make([]byte, f.length(s.number))
		whole, err := f.whole(disk, content, s.number)
		switch {
		case err != nil:
			return false, err
		case !whole:
			clear(content[copy(content, s.content):])
			if _, err := f.store(disk, content, s.number); err != nil {
				return false, err
			}
			healed = true
		case bytes.Equal(content, s.content):
			w.covers = s.number
		}
	}
	return healed, nil
}

// whole reads a block and reports whether it opens.
func (f *file) whole(disk vfs.File, content []byte, number int64) (bool, error) {
	raw := make([]byte, len(content)+sealBytes)
	if n, err := disk.ReadAt(raw, place(number)); n < len(raw) && err != io.EOF {
		return false, err
	}
	return f.open(content[:0], raw, new([8]byte), number), nil
}

// healLog makes zeros of blocks that read as zeros since a part of them is. Otherwise what is left of them could later be
// mixed with a part of what is written there next.
func (f *file) healLog(disk vfs.File) (healed bool, err error) {
	b := buffers.Get().(*buffer)
	defer buffers.Put(b)
	for first := int64(0); first < f.end(); first += runBlocks {
		n := min(runBlocks, f.end()-first)
		raw := b.raw[:n*sealedBytes]
		if k, err := disk.ReadAt(raw, place(first)); err == io.EOF {
			clear(raw[k:])
		} else if k < len(raw) {
			continue // The log finds out, and whom it harms.
		}
		for number := first; number < first+n; number++ {
			block := raw[(number-first)*sealedBytes:][:sealedBytes]
			if isZero(block) || !torn(block, place(number)) || f.open(b.block[:0], block, &b.aad, number) {
				continue
			}
			if _, err := disk.WriteAt(zeros[:], place(number)); err != nil {
				return healed, err
			}
			healed = true
		}
	}
	return healed, nil
}

// handle is one opening of a file.
type handle struct {
	*file
	disk   vfs.File
	at     int64
	writes bool
}

var errReadOnly = errors.New("the file is open read-only")

// Read implements vfs.File.
func (h *handle) Read(p []byte) (int, error) {
	n, err := h.readAt(h.disk, p, h.at)
	h.at += int64(n)
	if n > 0 && err == io.EOF {
		err = nil
	}
	return n, err
}

// ReadAt implements vfs.File.
func (h *handle) ReadAt(p []byte, at int64) (int, error) { return h.readAt(h.disk, p, at) }

// Write implements vfs.File.
func (h *handle) Write(p []byte) (int, error) {
	n, err := h.WriteAt(p, h.at)
	h.at += int64(n)
	return n, err
}

// WriteAt implements vfs.File.
func (h *handle) WriteAt(p []byte, at int64) (int, error) {
	if !h.writes {
		return 0, errReadOnly
	}
	return h.writeAt(h.disk, p, at)
}

// Preallocate implements vfs.File.
func (h *handle) Preallocate(at, length int64) error {
	from := lengthOf(at)
	return h.disk.Preallocate(from, lengthOf(at+length)-from)
}

// Prefetch implements vfs.File.
func (h *handle) Prefetch(at, length int64) error {
	first := place(at / blockBytes)
	return h.disk.Prefetch(first, place((at+length)/blockBytes+1)-first)
}

// Stat implements vfs.File.
func (h *handle) Stat() (vfs.FileInfo, error) {
	info, err := h.disk.Stat()
	if err != nil {
		return nil, err
	}
	h.mu.RLock()
	defer h.mu.RUnlock()
	return sized{info, h.size}, nil
}

// sized tells how much a file holds.
type sized struct {
	vfs.FileInfo
	size int64
}

func (i sized) Size() int64 { return i.size }

// Sync implements vfs.File.
func (h *handle) Sync() error { return h.syncBy(h.disk.Sync) }

// SyncData implements vfs.File.
func (h *handle) SyncData() error { return h.syncBy(h.disk.SyncData) }

func (h *handle) syncBy(do func() error) error {
	if !h.writes {
		return do()
	}
	_, err := h.sync(h.disk, func() (bool, error) { return true, do() })
	return err
}

// SyncTo implements vfs.File.
func (h *handle) SyncTo(size int64) (full bool, err error) {
	return h.sync(h.disk, func() (bool, error) { return h.disk.SyncTo(lengthOf(size)) })
}

// Close implements vfs.File.
func (h *handle) Close() error {
	h.fs.release(h.file)
	return h.disk.Close()
}

// Fd implements vfs.File. It is for advice to the kernel on how the file is read.
func (h *handle) Fd() uintptr { return h.disk.Fd() }
