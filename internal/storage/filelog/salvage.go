package filelog

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// ErrNoIndex says that it is no longer known which of the messages in the blocks are there by right.
var ErrNoIndex = errors.New("storage: the message index is damaged")

// Salvage makes, below another root, an engine of the same name with all that can be read of one that no
// server has open, and tells what can not. The damaged one stays as it is; its index is rebuilt if need be.
func Salvage(fs vfs.FS, root, name, to string, h History) (lost []storage.LostMessage, err error) {
	i, err := inspect(fs, root, name, h)
	if err != nil {
		return nil, err
	}
	if i.idx == nil {
		return nil, fmt.Errorf("%w: %s", ErrNoIndex, i.d.root)
	}
	store, err := OpenStore(fs, to)
	if err != nil {
		return nil, err
	}
	e, err := store.Open(name, storage.Options{})
	if err != nil {
		return nil, err
	}
	r, w := io.Pipe()
	go func() { w.CloseWithError(i.snapshot(w)) }() // It ends with the pipe.
	err = e.InstallSnapshot(r, nil)
	_ = r.CloseWithError(err)
	return i.out.Lost, errors.Join(err, e.Close(), store.Close())
}

// snapshot writes the readable messages and records as a snapshot.
func (i *inspection) snapshot(w io.Writer) error {
	v := view{Index: i.idx.Clone(), unread: new(atomic.Pointer[error])}
	for _, l := range i.out.Lost {
		if _, ok := v.Index.Remove(l.Seq); !ok {
			return fmt.Errorf("storage: message %d is lost twice", l.Seq)
		}
	}
	v.Freeze()
	for _, mb := range i.m.blocks {
		b := i.open(mb)
		defer b.release()
		v.blocks = append(v.blocks, b)
	}
	if v.verifyPaged() != nil {
		return v.WriteSnapshot(w, v.read, withoutWindow{v.Index})
	}
	return v.WriteSnapshot(w, v.read, &v)
}

// withoutWindow is an index without the records of the retention window, which are useless unless they are complete.
type withoutWindow struct{ *index.Index }

func (x withoutWindow) AuxRange(prefix string, fn func(string, []byte) bool) {
	x.Index.AuxRange(prefix, func(key string, value []byte) bool { return pageable(key) || key >= auxHidden || fn(key, value) })
}
