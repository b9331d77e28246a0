// Package residue searches the files of a data directory for values, also where a plain search would miss them: in
// compressed records and tables, and across the sectors of the log. It follows docs/dev/data-files.md, and uses no code of
// the server, so it finds values that the server no longer knows of.
package residue

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cockroachdb/errors/oserror"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/s2"
)

// Find returns a line "path: value" for each value in a file below dir. Files may come and go meanwhile. It skips
// the directories named damaged, which a server never changes.
func Find(fs vfs.FS, dir string, values ...string) (found []string, err error) {
	names, err := fs.List(dir)
	if err != nil {
		return nil, ignoreMissing(err)
	}
	slices.Sort(names)
	for _, name := range names {
		var more []string
		path := fs.PathJoin(dir, name)
		info, err := fs.Stat(path)
		switch {
		case err != nil, name == "damaged", strings.EqualFold(name, "lock"):
		case info.IsDir():
			more, err = Find(fs, path, values...)
		default:
			more, err = findInFile(fs, path, values)
		}
		if ignoreMissing(err) != nil {
			return nil, err
		}
		found = append(found, more...)
	}
	return found, nil
}

func ignoreMissing(err error) error {
	if oserror.IsNotExist(err) {
		return nil
	}
	return err
}

func findInFile(fs vfs.FS, path string, values []string) (found []string, err error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	var decoded []byte
	switch name := fs.PathBase(path); {
	case strings.HasSuffix(name, ".wal"):
		decoded = joinSectors(raw)
	case strings.HasPrefix(name, "block-"):
		decoded = expandRecords(raw)
	case strings.HasSuffix(name, ".sst") && bytes.HasSuffix(raw, []byte(tableMagic)): // Otherwise it is still being written.
		if decoded, err = tableValues(raw); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
	}
	for _, v := range values {
		if bytes.Contains(raw, []byte(v)) || bytes.Contains(decoded, []byte(v)) {
			found = append(found, path+": "+v)
		}
	}
	return found, nil
}

// joinSectors removes the checksums from a log segment.
func joinSectors(segment []byte) []byte {
	data := make([]byte, 0, len(segment))
	for sector := range slices.Chunk(segment, 512) {
		data = append(data, sector[:min(len(sector), 508)]...)
	}
	return data
}

// expandRecords returns the bodies of a block's compressed records, up to the first incomplete record.
func expandRecords(block []byte) (bodies []byte) {
	const blockHeader, recordMin, compressed = 24, 27, 2
	for rest := block[min(blockHeader, len(block)):]; len(rest) >= recordMin; {
		size := int(binary.LittleEndian.Uint32(rest))
		if size < recordMin || size > len(rest) {
			break
		}
		record := rest[4 : size-4]
		rest = rest[size:]
		if record[0] != compressed {
			continue
		}
		_, n := binary.Uvarint(record[1:])
		record = record[min(1+max(n, 0)+16, len(record)):] // kind, sequence and two times
		if subject, n := binary.Uvarint(record); n > 0 && subject <= uint64(len(record)-n) {
			body, _ := s2.Decode(nil, record[n+int(subject):]) // A crash may have torn the record.
			bodies = append(bodies, body...)
		}
	}
	return bodies
}

const tableMagic = "\xf0\x9f\xaa\xb3\xf0\x9f\xaa\xb3"

// tableValues returns the values of all versions of all keys in a Pebble table, including deleted ones.
func tableValues(table []byte) (values []byte, err error) {
	r, err := sstable.NewMemReader(table, sstable.ReaderOptions{})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	it, err := r.NewPointIter(context.Background(), sstable.IterOptions{
		FilterBlockSizeLimit: sstable.NeverUseFilterBlock, ReaderProvider: sstable.MakeTrivialReaderProvider(r),
	})
	if err != nil {
		return nil, err
	}
	for kv := it.First(); kv != nil && err == nil; kv = it.Next() {
		var value []byte
		value, _, err = kv.Value(nil)
		values = append(values, value...)
	}
	return values, errors.Join(err, it.Error(), it.Close())
}
