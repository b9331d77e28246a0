package filelog

import (
	"fmt"
	"math"

	"github.com/cleatkv/cleat/internal/storage"
)

// scrubber reads the files of an engine for damage, piece by piece. Engine.work guards it.
type scrubber struct {
	seq   uint64 // the next message
	paged string // the key of the next paged record to check
	index uint32 // the index file that is being read, 0: none
	at    int64  // in it
}

// step verifies about limit more bytes: first the messages in order, then the paged records, then the manifest and the
// index file. It skips garbage.
//
// The contents of the manifest and the index are also in memory, and the next checkpoint rewrites a corrupt file. Such
// corruption is therefore only reported.
func (s *scrubber) step(e *Engine, limit int64) (read int64, done bool, err error) {
	if s.index == 0 {
		if read, done, err = s.messages(e, limit); !done || err != nil {
			return read, false, err
		}
		var n int64
		n, s.paged, err = e.View().checkPaged(s.paged, max(1, limit-read))
		if read += n; s.paged != "" || err != nil {
			return read, false, e.noted(err)
		}
		if e.index == nil {
			return read, true, nil
		}
	}
	n, done, err := s.indexFile(e.index, limit-read)
	if err == nil && done {
		err = checkManifest(e.dir, e.manifest)
	}
	if done || err != nil {
		*s = scrubber{}
	}
	if err != nil {
		e.renew = true
		e.dirty.Add(commitBytes) // A checkpoint is due.
		err = fmt.Errorf("%w; the file will be rewritten from memory", err)
	}
	return read + n, done && err == nil, err
}

func (s *scrubber) messages(e storage.Scanner, limit int64) (read int64, done bool, err error) {
	done = true
	err = e.Scan(nil, s.seq, math.MaxInt, func(m *storage.Message) bool {
		read += int64(m.Size())
		s.seq = m.Seq + 1
		done = read < limit
		return done
	})
	if err != nil {
		*s = scrubber{}
	}
	return read, done, err
}

// indexFile checks frames of the index file. Another file may have taken its place since the last piece.
func (s *scrubber) indexFile(x *indexFile, limit int64) (read int64, done bool, err error) {
	if s.index != x.number {
		s.index, s.at = x.number, 0
	}
	r, err := openIndexFile(x.dir, x.number, s.at, x.size)
	if err != nil {
		return 0, false, err
	}
	defer r.close()
	begin := s.at
	if s.at == 0 {
		err = r.header()
	}
	for err == nil && r.at < x.size && r.at-begin < limit {
		_, _, err = r.frame()
	}
	s.at = r.at
	return r.at - begin, r.at >= x.size, err
}

// checkManifest checks that the manifest is that of the last checkpoint.
func checkManifest(d *dir, last *manifest) error {
	m, err := d.readManifest()
	switch {
	case err != nil:
		return err
	case m == nil:
		return &storage.CorruptError{Path: d.path(manifestName), Detail: "the file is missing"}
	case m.applied.Index != last.applied.Index || m.index != last.index || m.indexLen != last.indexLen:
		return &storage.CorruptError{Path: d.path(manifestName), Detail: "the file is not the most recently written version"}
	}
	return nil
}
