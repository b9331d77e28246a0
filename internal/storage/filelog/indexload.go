package filelog

import (
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// decodersMax is how many frames are decoded at once. One goroutine reads them, and it cannot feed more.
const decodersMax = 8

// leafDecoders decodes the frames of an index's base in parallel, and adds them to a loader in order.
type leafDecoders struct {
	loader  *index.Loader
	path    string
	pending []*leafFrame // oldest first
}

type leafFrame struct {
	offset int64
	buf    []byte
	done   chan struct{} // closed when leaves or err is set
	leaves *index.Leaves
	err    error
}

// start begins to decode a frame. It takes buf, which holds the payload, and returns a free buffer or nil in exchange.
func (d *leafDecoders) start(kind byte, payload, buf []byte, offset int64) (free []byte, err error) {
	f := &leafFrame{offset: offset, buf: buf, done: make(chan struct{})}
	go func() {
		defer close(f.done)
		f.leaves, f.err = d.loader.Decode(kind, payload)
	}()
	d.pending = append(d.pending, f)
	if len(d.pending) == decodersMax {
		free = d.pending[0].buf
	}
	return free, d.addUntil(decodersMax - 1)
}

// addUntil waits for the oldest frames and adds them to the loader, until at most left are pending.
func (d *leafDecoders) addUntil(left int) error {
	for ; len(d.pending) > left; d.pending = d.pending[1:] {
		f := d.pending[0]
		<-f.done
		if f.err == nil {
			f.err = d.loader.Add(f.leaves)
		}
		if f.err != nil {
			return corruptFrame(d.path, f.offset, f.err)
		}
	}
	return nil
}

// close waits for the frames that an error has left pending.
func (d *leafDecoders) close() {
	for _, f := range d.pending {
		<-f.done
	}
}

// corruptFrame reports a frame that has a valid checksum but cannot be loaded. It returns nil if err is nil.
func corruptFrame(path string, offset int64, err error) error {
	if err == nil {
		return nil
	}
	return &storage.CorruptError{Path: path, Offset: offset, Detail: err.Error()}
}
