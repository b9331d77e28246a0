package filelog

import (
	"errors"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// WithBlockBytes sets how large block files get: from least, for a small engine, to most.
func WithBlockBytes(least, most int64) Option {
	return func(s *Store) {
		s.tuning.blockBytesMin = least
		s.tuning.blockBytesMax = most
	}
}

// WithIndexDeltaBytes sets up to which size the changes behind the saved index never make it be
// rewritten.
func WithIndexDeltaBytes(n int64) Option {
	return func(s *Store) { s.tuning.baseBytesMin = n }
}

// WithCompactBytes sets how much one call of Compact looks at, about.
func WithCompactBytes(n int64) Option { return func(s *Store) { s.tuning.compactBytes = n } }

// Verify implements storagetest.Verifier: it reads the manifest, the index file and every block to its
// end, and looks for every message where the index says it is.
func (e *Engine) Verify() error {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return errClosed
	}
	if _, err := e.dir.readManifest(); err != nil {
		return err
	}
	if e.index != nil {
		if err := readIndexFile(e.dir, e.index.number, e.index.size, nil); err != nil {
			return err
		}
	}
	e.change.Lock()
	v := e.View()
	sizes := make([]int64, len(v.blocks))
	for i, b := range v.blocks {
		sizes[i] = b.size
	}
	e.change.Unlock()
	if err := v.tail.flush(true); err != nil {
		return err
	}
	found := uint64(0)
	for i, b := range v.blocks {
		n, err := v.verifyBlock(b, sizes[i])
		if err != nil {
			return err
		}
		found += n
	}
	if msgs := v.State().Msgs; found != msgs {
		return &storage.CorruptError{Path: e.dir.root, Detail: "some messages are not at their indexed locations"}
	}
	return v.verifyPaged()
}

// verifyBlock reads a block and returns how many of its records are live.
func (v *view) verifyBlock(b *block, size int64) (live uint64, err error) {
	if err := b.checkHeader(); err != nil {
		return 0, err
	}
	var wrong error
	_, err = b.scan(blockHeaderBytes, size, func(at uint32, rec []byte) bool {
		loc := index.Loc{Block: b.number, Offset: at, Len: uint32(len(rec))}
		en, ok := v.Get(recordSeq(rec))
		if !ok || en.Loc != loc {
			return true
		}
		live++
		_, wrong = b.message(rec, &en)
		return wrong == nil
	})
	return live, errors.Join(err, wrong)
}
