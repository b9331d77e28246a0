// Package spool bounds the memory of large payloads on their way in. What slow senders cannot have in memory goes to a
// temporary file, so they hold back neither fast senders nor each other. See ADR 60.
package spool

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"sync"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

const (
	blockBytes = 256 << 10
	pieceBytes = bufpool.MinBytes // copied at a time

	// The file takes at most diskBytesMax, and half of the free space beyond diskMargin, which writes need.
	diskBytesMax = 4 << 30
	diskMargin   = 512 << 20
)

var (
	// ErrNoSpace says that a Buffer cannot grow.
	ErrNoSpace = errors.New("spool: no disk space for a temporary copy")

	errCorrupt = errors.New("spool: the temporary copy is corrupt")

	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// OfDisk reports whether an upload has failed because of the server's disk, and not because of its sender.
func OfDisk(err error) bool {
	_, ofFile := errors.AsType[*fs.PathError](err)
	return ofFile || errors.Is(err, errCorrupt)
}

// Disk is one nameless file, whose blocks all Buffers share. The file exists only while a Buffer has blocks. A Disk
// without a directory has no space.
type Disk struct {
	using sync.Mutex // see Buffer.Use

	mu     sync.Mutex
	dir    string
	free   func() int64
	file   *os.File
	named  bool    // the system cannot remove an open file
	blocks int64   // in the file
	unused []int64 // of those
}

// UseDir gives the Disk a directory. free returns the free bytes of its file system.
func (d *Disk) UseDir(dir string, free func() int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dir, d.free = dir, free
}

// allocate appends n blocks to a list.
func (d *Disk) allocate(list []int64, n int) (*os.File, []int64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	reused := min(n, len(d.unused))
	end := d.blocks + int64(n-reused)
	if end > d.blocks && (d.dir == "" || end*blockBytes > min((d.free()-diskMargin)/2, diskBytesMax)) {
		return nil, list, ErrNoSpace
	}
	if d.file == nil {
		f, err := os.CreateTemp(d.dir, "spool-*.tmp")
		if err != nil {
			return nil, list, fmt.Errorf("%w: %w", ErrNoSpace, err)
		}
		d.file, d.named = f, os.Remove(f.Name()) != nil
	}
	list = append(list, d.unused[len(d.unused)-reused:]...)
	d.unused = d.unused[:len(d.unused)-reused]
	for ; d.blocks < end; d.blocks++ {
		list = append(list, d.blocks)
	}
	return d.file, list, nil
}

func (d *Disk) release(blocks []int64) {
	d.mu.Lock()
	d.unused = append(d.unused, blocks...)
	file, named, idle := d.file, d.named, int64(len(d.unused)) == d.blocks
	if idle {
		d.file, d.unused, d.blocks = nil, nil, 0
	}
	d.mu.Unlock()
	if idle {
		_ = file.Close() // Nothing in it is needed.
		if named {
			_ = os.Remove(file.Name())
		}
	}
}

// Buffer is a sequence of bytes on a Disk. It is encrypted with a key that only the Buffer has, so no value can be read
// from the disk after a purge, or despite encryption at rest. It is not safe for concurrent use.
type Buffer struct {
	disk    *Disk
	file    *os.File
	blocks  []int64
	size    int
	sum     uint32
	key     cipher.Block
	encrypt cipher.Stream
}

// NewBuffer returns an empty Buffer. The caller must call Close.
func (d *Disk) NewBuffer() *Buffer { return &Buffer{disk: d} }

// Len returns the number of bytes written.
func (b *Buffer) Len() int { return b.size }

// Grow reserves space for n more bytes.
func (b *Buffer) Grow(n int) error {
	more := (b.size+n+blockBytes-1)/blockBytes - len(b.blocks)
	if more <= 0 {
		return nil
	}
	file, blocks, err := b.disk.allocate(b.blocks, more)
	if err != nil {
		return err
	}
	b.file, b.blocks = file, blocks
	if b.key == nil {
		var key [32]byte
		rand.Read(key[:])
		b.key, _ = aes.NewCipher(key[:]) // The key has a valid size.
		b.encrypt = b.newStream()
	}
	return nil
}

// newStream needs no random nonce, because a key encrypts only one sequence.
func (b *Buffer) newStream() cipher.Stream { return cipher.NewCTR(b.key, make([]byte, aes.BlockSize)) }

// Write appends p. After an error, the Buffer can only be closed.
func (b *Buffer) Write(p []byte) (int, error) {
	if err := b.Grow(len(p)); err != nil {
		return 0, err
	}
	b.sum = crc32.Update(b.sum, castagnoli, p)
	piece := bufpool.Get(pieceBytes)
	defer bufpool.Put(piece)
	for rest := p; len(rest) > 0; {
		within := b.size % blockBytes
		n := min(len(rest), len(piece), blockBytes-within)
		b.encrypt.XORKeyStream(piece, rest[:n])
		if _, err := b.file.WriteAt(piece[:n], b.blocks[b.size/blockBytes]*blockBytes+int64(within)); err != nil {
			return len(p) - len(rest), fmt.Errorf("spool: %w", err)
		}
		b.size, rest = b.size+n, rest[n:]
	}
	return len(p), nil
}

// load returns the content, in a buffer from bufpool.
func (b *Buffer) load() ([]byte, error) {
	if b.size == 0 {
		return nil, nil
	}
	all := bufpool.Get(b.size)
	for at := 0; at < len(all); at += blockBytes {
		if _, err := b.file.ReadAt(all[at:min(at+blockBytes, len(all))], b.blocks[at/blockBytes]*blockBytes); err != nil {
			return nil, fmt.Errorf("spool: %w", err)
		}
	}
	b.newStream().XORKeyStream(all, all)
	if crc32.Checksum(all, castagnoli) != b.sum {
		return nil, errCorrupt
	}
	return all, nil
}

// Use calls fn with the content, which is empty for a nil Buffer. The contents of a Disk's Buffers are in memory one at
// a time, so fn must not block.
func (b *Buffer) Use(fn func([]byte)) error {
	if b == nil || b.size == 0 {
		fn(nil)
		return nil
	}
	b.disk.using.Lock()
	defer b.disk.using.Unlock()
	all, err := b.load()
	if err == nil {
		fn(all)
	}
	return err
}

// Close frees the Buffer's space. It does nothing for a nil Buffer.
func (b *Buffer) Close() {
	if b != nil && len(b.blocks) > 0 {
		b.disk.release(b.blocks)
		*b = Buffer{disk: b.disk}
	}
}
