package disk

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"

	"golang.org/x/crypto/chacha20poly1305"
)

// An encrypted file is cut into blocks of 512 bytes, each of which is sealed for itself:
//
//	file:   | mark 20, three times | 0 4 | shadow 576, twice | block ... |
//	mark:   | magic "CLEATENC" 8 | key id 4 | salt 8 |
//	block:  | key id 4 | salt 8 | nonce 12 | ciphertext 512, less in the last one | tag 16 |
//	shadow: | a block as above of: version 8, number 8, length 2, content 512 | padding 6 |
//
// A block says itself with which key it is to be opened: nothing else on the disk has to be right for it. Its number is
// authenticated, so that what is whole but in the wrong place does not open; that of a shadow counts from shadowNumber.
//
// The key of a file comes from the data key with that id and the file's salt. Each time that a block is written it gets
// another nonce: 8 random bytes for every opening of the file for writing, and a count of what was written since.
const (
	blockBytes   = 512
	sealBytes    = 40
	sealedBytes  = blockBytes + sealBytes
	prefixBytes  = 12 // key id and salt
	markBytes    = 20
	marks        = 3
	shadowHead   = 18
	shadowBytes  = 576
	shadowsAt    = 64
	headBytes    = shadowsAt + 2*shadowBytes
	shadowNumber = 1 << 62

	magic = "CLEATENC"
)

// Cipher is how blocks are sealed.
type Cipher uint8

// The ciphers, by the names that the configuration has for them.
const (
	ChaCha Cipher = iota // ChaCha20-Poly1305
	AES                  // AES-256-GCM
)

func (c Cipher) String() string { return [...]string{"ChaCha20-Poly1305", "AES-256-GCM"}[c] }

func (c Cipher) aead(key []byte) cipher.AEAD {
	if c == ChaCha {
		a, err := chacha20poly1305.New(key)
		return must(a, err)
	}
	b, err := aes.NewCipher(key)
	a, err := cipher.NewGCM(must(b, err))
	return must(a, err)
}

// must is for what fails on keys of a wrong length only.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// dataKey is a key that the keyring holds. Files have keys that are made from it.
type dataKey struct {
	ID     uint32 `json:"id"`
	Cipher Cipher `json:"cipher"`
	Key    []byte `json:"key"`
}

func newDataKey(c Cipher) dataKey {
	k := dataKey{Cipher: c, Key: random(32)}
	for k.ID == 0 {
		k.ID = binary.LittleEndian.Uint32(random(4))
	}
	return k
}

func random(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // It never fails.
	return b
}

// prefix is the key id and the salt of a file.
type prefix [prefixBytes]byte

func (p *prefix) keyID() uint32 { return binary.LittleEndian.Uint32(p[:]) }

func (k *dataKey) newPrefix() (p prefix) {
	binary.LittleEndian.PutUint32(p[:], k.ID)
	copy(p[4:], random(8))
	return p
}

// fileKey is the key of a file.
type fileKey struct {
	prefix
	aead cipher.AEAD
}

func (k *dataKey) file(p prefix) *fileKey {
	key := must(hkdf.Key(sha256.New, k.Key, p[4:], "cleat file", 32))
	return &fileKey{p, k.Cipher.aead(key)}
}

// appendMarks appends the beginning of a file, up to the shadows.
func appendMarks(b []byte, p prefix) []byte {
	for range marks {
		b = append(append(b, magic...), p[:]...)
	}
	return append(b, 0, 0, 0, 0)
}

// readMarks returns the prefixes at the beginning of a file; none if it is not encrypted.
func readMarks(b []byte) (found []prefix) {
	for ; len(b) >= markBytes && len(found) < marks; b = b[markBytes:] {
		if bytes.HasPrefix(b, []byte(magic)) {
			found = append(found, prefix(b[len(magic):]))
		}
	}
	return found
}

// place is where a block is in the file.
func place(number int64) int64 { return headBytes + number*sealedBytes }

// sizeOf is how much an encrypted file holds, by its length on the disk.
func sizeOf(length int64) int64 {
	length = max(0, length-headBytes)
	return length/sealedBytes*blockBytes + max(0, length%sealedBytes-sealBytes)
}

// lengthOf is how long a file of that size is on the disk.
func lengthOf(size int64) int64 {
	length := headBytes + size/blockBytes*sealedBytes
	if rest := size % blockBytes; rest > 0 {
		length += rest + sealBytes
	}
	return length
}

// sealer seals the blocks that are written to one file. It belongs to one writer at a time.
type sealer struct {
	*fileKey
	nonce [12]byte
	aad   [8]byte
}

func newSealer(k *fileKey) *sealer {
	s := &sealer{fileKey: k}
	copy(s.nonce[:8], random(8))
	return s
}

// seal appends a sealed block to b.
func (s *sealer) seal(b, content []byte, number int64) []byte {
	count := binary.LittleEndian.Uint32(s.nonce[8:]) + 1
	if count == 0 {
		copy(s.nonce[:8], random(8))
	}
	binary.LittleEndian.PutUint32(s.nonce[8:], count)
	binary.LittleEndian.PutUint64(s.aad[:], uint64(number))
	b = append(append(b, s.prefix[:]...), s.nonce[:]...)
	return s.aead.Seal(b, s.nonce[:], content, s.aad[:])
}

// open appends what a block holds to b, if it is whole.
func (k *fileKey) open(b, block []byte, aad *[8]byte, number int64) ([]byte, bool) {
	binary.LittleEndian.PutUint64(aad[:], uint64(number))
	content, err := k.aead.Open(b, block[prefixBytes:24], block[24:], aad[:])
	return content, err == nil
}

// torn reports whether a part of a block never reached the disk: where it covers sectors of the disk with nothing in
// them. at is the block's place.
func torn(block []byte, at int64) bool {
	for len(block) > 0 {
		n := min(int64(len(block)), sector-at%sector)
		if isZero(block[:n]) {
			return true
		}
		block, at = block[n:], at+n
	}
	return false
}

const sector = 512 // of a disk: it is written whole, or not at all

var zeros [sealedBytes]byte

func isZero(b []byte) bool { return bytes.Equal(b, zeros[:len(b)]) }

// shadow is another copy of a block, see file.go.
type shadow struct {
	version uint64
	number  int64
	content []byte
	place   int // 0 or 1
}

func (s *shadow) encode() []byte {
	b := make([]byte, shadowHead+blockBytes)
	binary.LittleEndian.PutUint64(b, s.version)
	binary.LittleEndian.PutUint64(b[8:], uint64(s.number))
	binary.LittleEndian.PutUint16(b[16:], uint16(copy(b[shadowHead:], s.content)))
	return b
}

func decodeShadow(b []byte, place int) shadow {
	n := binary.LittleEndian.Uint16(b[16:])
	return shadow{binary.LittleEndian.Uint64(b), int64(binary.LittleEndian.Uint64(b[8:])), b[shadowHead:][:n], place}
}

// damaged fills b with what no checksum takes for right: what a block holds that does not open. A reader finds
// out, as with a flipped bit in a plain file, and knows what that harms.
func damaged(b []byte) {
	for i := range b {
		b[i] = "\xdb\x5a\xa5"[i%3]
	}
}
