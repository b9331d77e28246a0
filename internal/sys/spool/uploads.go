package spool

import (
	"errors"
	"io"
	"time"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

// LargeBytes is the size above which a payload must pass Uploads. A smaller one fits a connection's own buffer.
const LargeBytes = 64 << 10

const (
	slowAfter    = 100 * time.Millisecond
	stalledAfter = 10 * time.Second
	checkMax     = time.Second // between two looks of a waiting upload at the disk
)

// ErrCanceled says that an upload was given up while it waited for memory.
var ErrCanceled = errors.New("spool: canceled while waiting for memory")

// Uploads bounds the memory of the payloads that are arriving or being processed.
//
// An upload reserves its whole size, so uploads cannot deadlock. If there is no room, it waits while the server is the
// bottleneck, and goes to the Disk if slow senders are. It then returns to memory through a gate of its own, whose
// holders wait for no sender.
type Uploads struct {
	Disk Disk

	arriving, complete *gate
}

// NewUploads returns Uploads for a share of limit bytes.
func NewUploads(limit int64) *Uploads {
	return &Uploads{arriving: newGate(limit / 2), complete: newGate(limit / 2)}
}

// Upload describes a payload whose start has arrived.
type Upload struct {
	Owner string    // an account and bucket; one owner cannot take the whole share
	Head  []byte    // the bytes that have arrived
	From  io.Reader // the rest, which may end before Size
	Size  int       // including Head

	// Copies is how many times the payload is in memory while it is processed, if that is more than once.
	Copies int

	// Cancel ends a wait for memory when it is closed.
	Cancel <-chan struct{}

	// Abort must make From fail. It is called if the sender stalls while other uploads have neither memory nor disk space.
	Abort func()
}

// Payload is a complete upload in memory.
type Payload struct {
	Bytes []byte // from bufpool, and owned by the caller
	lease *lease
}

// Release ends the payload's claim on memory. It does nothing for the zero value.
func (p *Payload) Release() {
	if p.lease != nil {
		p.lease.release()
	}
	*p = Payload{}
}

// Receive reads the rest of an upload. Unless it fails, the caller must release the payload once it is processed.
func (s *Uploads) Receive(u *Upload) (Payload, error) {
	l, onDisk, err := s.reserve(u)
	switch {
	case err != nil:
		return Payload{}, err
	case onDisk != nil:
		defer onDisk.Close()
		return s.receiveOnDisk(u, onDisk)
	}
	p := Payload{lease: l}
	p.Bytes, err = receiveInMemory(u, l)
	l.arrived()
	if err == nil && u.Copies > 1 {
		p.lease, err = s.awaitProcessing(u, len(p.Bytes))
		l.release()
	}
	if err != nil {
		p.Release()
	}
	return p, err
}

// reserve returns either memory or disk space for the whole upload.
func (s *Uploads) reserve(u *Upload) (*lease, *Buffer, error) {
	l := s.arriving.request(u.Owner, u.Size, u.Abort)
	if l.granted == nil {
		return l, nil, nil
	}
	check := time.NewTimer(0)
	defer check.Stop()
	for began := time.Now(); ; {
		select {
		case <-l.granted:
			return l, nil, nil
		case <-u.Cancel:
			l.release()
			return nil, nil, ErrCanceled
		case <-check.C:
		}
		if s.arriving.heldBySlowSenders() {
			onDisk := s.Disk.NewBuffer()
			if onDisk.Grow(u.Size) == nil {
				l.release()
				return nil, onDisk, nil
			}
			s.arriving.abortStalled()
		}
		check.Reset(min(max(time.Since(began)/2, slowAfter/2), checkMax))
	}
}

func receiveInMemory(u *Upload, l *lease) ([]byte, error) {
	all := bufpool.Get(u.Size)
	filled := copy(all, u.Head)
	for filled < len(all) {
		n, err := u.From.Read(all[filled:])
		filled += n
		l.progress.Store(int64(time.Since(l.since)))
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
	}
	return all[:filled], nil
}

func (s *Uploads) receiveOnDisk(u *Upload, onDisk *Buffer) (p Payload, err error) {
	if _, err = onDisk.Write(u.Head); err != nil {
		return p, err
	}
	piece := bufpool.Get(pieceBytes)
	_, err = io.CopyBuffer(onDisk, io.LimitReader(u.From, int64(u.Size-len(u.Head))), piece)
	bufpool.Put(piece)
	if err == nil {
		p.lease, err = s.awaitProcessing(u, onDisk.Len())
	}
	if err == nil {
		p.Bytes, err = onDisk.load()
	}
	if err != nil {
		p.Release()
	}
	return p, err
}

// awaitProcessing reserves the memory in which a complete upload is processed.
func (s *Uploads) awaitProcessing(u *Upload, size int) (*lease, error) {
	l := s.complete.request(u.Owner, size*max(u.Copies, 1), nil)
	if l.granted == nil {
		return l, nil
	}
	select {
	case <-l.granted:
		return l, nil
	case <-u.Cancel:
		l.release()
		return nil, ErrCanceled
	}
}
