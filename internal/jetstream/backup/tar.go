package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"path"
	"strings"

	"github.com/minio/highwayhash"

	"github.com/cleatkv/cleat/internal/storage"
)

// The archive of nats-server up to 2.14 is a tar file of what its file store has, decompressed and
// decrypted: msgs/N.blk are its blocks, in order, each a sequence of records, integers little endian:
//
//	| length 4 | seq 8 | time 8 | subject length 2 | subject | [ header length 4 | header ] | data | hash 8 |
//
// The highest bit of length says that there is a header. In seq the highest bit marks a message that was erased, and the next one
// a tombstone: the message of that sequence was removed later. The hash is HighwayHash-64 of all between length
// and hash but the two lengths, under the SHA-256 of "STREAM-N". For consumers see consumer.go. The other files are indexes of the
// blocks, and the configuration, which a restore names itself.

const (
	recordFixed  = 4 + 8 + 8 + 2
	headerLenLen = 4
	hashLen      = 8
)

func readTar(in io.Reader, stream string, v Visitor) error {
	r := tar.NewReader(in)
	consumers := make(tarConsumers)
	var last uint64
	for range tarFilesMax {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return consumers.visit(v)
		}
		if err != nil {
			return damaged("%v", early(err))
		}
		switch dir, name := path.Split(h.Name); {
		case strings.HasPrefix(dir, "obs/"):
			if err := consumers.add(path.Base(dir), name, r, h.Size, budgetOf(v)); err != nil {
				return err
			}
		case dir == "msgs/" && strings.HasSuffix(name, ".blk"):
			if last, err = readBlock(bufio.NewReaderSize(r, 64<<10), stream+"-"+strings.TrimSuffix(name, ".blk"), last, v); err != nil {
				return fmt.Errorf("%s: %w", h.Name, err)
			}
		}
	}
	return damaged("more than %d files", tarFilesMax)
}

// readBlock reads the records of one block, whose messages follow message last, and returns the last one of
// them. It holds one record at a time: what a block claims to be, or unpacks to, costs no memory.
func readBlock(in *bufio.Reader, key string, last uint64, v Visitor) (uint64, error) {
	secret := sha256.Sum256([]byte(key))
	sum, err := highwayhash.New64(secret[:])
	if err != nil {
		return 0, err
	}
	for {
		if _, err := in.Peek(1); err == io.EOF {
			return last, nil
		}
		done, err := readRecord(in, sum, budgetOf(v), func(m *storage.Message) error {
			switch seq := m.Seq &^ (eraseBit | tombstoneBit); {
			case m.Seq&tombstoneBit != 0:
				return v.Removed(seq)
			case m.Seq&eraseBit != 0:
				return nil
			case seq <= last:
				return damaged("message %d follows message %d", seq, last)
			}
			last = m.Seq
			return v.Message(m)
		})
		if err != nil && !done {
			err = damaged("after message %d: %v", last, early(err))
		}
		if err != nil {
			return 0, err
		}
	}
}

// readRecord reads one record and passes it to use. done reports that an error comes from use or from the budget, not
// from the archive. An erased or skipped message is passed on as erased. It has no subject, and neither has a tombstone.
func readRecord(in io.Reader, sum hash.Hash64, budget Budget, use func(*storage.Message) error) (done bool, err error) {
	var fixed [recordFixed]byte
	if _, err := io.ReadFull(in, fixed[:]); err != nil {
		return false, err
	}
	length := binary.LittleEndian.Uint32(fixed[:])
	hasHeader := length&(1<<31) != 0
	n := int(length &^ (1 << 31))
	if n < recordFixed+hashLen || n > nameLenMax+entryLenMax {
		return false, fmt.Errorf("invalid record length %d", n)
	}
	m := &storage.Message{Seq: binary.LittleEndian.Uint64(fixed[4:]), Time: int64(binary.LittleEndian.Uint64(fixed[12:]))}
	if m.Seq&(eraseBit|tombstoneBit) == 0 {
		release, err := budget.ReserveMessage(m.Seq, max(0, n-recordFixed-hashLen-headerLenLen))
		switch {
		case errors.Is(err, ErrSkip):
			m.Seq |= eraseBit
		case err != nil:
			return true, err
		default:
			defer release()
		}
	}
	if m.Seq&(eraseBit|tombstoneBit) != 0 {
		if _, err := io.CopyN(io.Discard, in, int64(n-recordFixed)); err != nil {
			return false, err
		}
		return true, use(m)
	}
	rest, err := readBytes(in, n-recordFixed)
	if err != nil {
		return false, err
	}
	body, check := rest[:len(rest)-hashLen:len(rest)-hashLen], rest[len(rest)-hashLen:]
	subjectLen := int(binary.LittleEndian.Uint16(fixed[20:]))
	if subjectLen == 0 || subjectLen > len(body) {
		return false, fmt.Errorf("invalid subject length %d", subjectLen)
	}
	m.Subject, body = string(body[:subjectLen]), body[subjectLen:]
	if hasHeader {
		if len(body) < 4 || uint64(binary.LittleEndian.Uint32(body)) > uint64(len(body)-4) {
			return false, errors.New("header extends past the end of its record")
		}
		end := 4 + binary.LittleEndian.Uint32(body)
		m.Header, body = body[4:end:end], body[end:]
	}
	m.Data = body
	sum.Reset()
	for _, part := range [][]byte{fixed[4:20], []byte(m.Subject), m.Header, m.Data} {
		sum.Write(part)
	}
	if !bytes.Equal(sum.Sum(nil), check) {
		return false, fmt.Errorf("checksum mismatch in message %d", m.Seq)
	}
	return true, use(m)
}
