package index

import (
	"cmp"
	"io"

	"github.com/cleatkv/cleat/internal/storage"
)

// WriteSnapshot writes everything as a snapshot stream; load gets a message's body, and aux lists the auxiliary records.
func (x *Index) WriteSnapshot(w io.Writer, load func(*Entry) (storage.Message, error), aux AuxLister) error {
	s := x.State()
	sw, err := storage.NewSnapshotWriter(w, storage.SnapshotState{
		Applied:  x.applied,
		LastSeq:  s.LastSeq,
		LastTime: s.LastTime,
		Msgs:     s.Msgs,
		Bytes:    s.Bytes,
	})
	if err != nil {
		return err
	}
	x.Ascend(0, func(e *Entry) bool {
		var m storage.Message
		if m, err = load(e); err == nil {
			err = sw.Message(&m)
		}
		return err == nil
	})
	if err != nil {
		return err
	}
	if err := EachAux(aux, sw.Aux); err != nil {
		return err
	}
	return sw.Close()
}

// AuxLister is the part of a storage.Reader that lists auxiliary records.
type AuxLister interface {
	AuxRange(prefix string, fn func(key string, value []byte) bool)
	Err() error
}

// EachAux calls fn for all auxiliary records, and returns the first error of fn or of reading them.
func EachAux(r AuxLister, fn func(key string, value []byte) error) (err error) {
	r.AuxRange("", func(key string, value []byte) bool {
		err = fn(key, value)
		return err == nil
	})
	return cmp.Or(err, r.Err())
}
