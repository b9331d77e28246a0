//go:build linux && (amd64 || arm64)

package aio

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// contextsMax bounds the syncs in flight: one each for the log, its next segment and a checkpoint, plus a spare.
const contextsMax = 4

// idle holds the unused contexts. They are created on first use and never freed.
var idle = sync.OnceValues(func() (chan *context, error) {
	all := make(chan *context, contextsMax)
	for range contextsMax {
		c, err := newContext()
		if err != nil && len(all) == 0 {
			return nil, fmt.Errorf("%w: %w", ErrRefused, err)
		}
		if err == nil {
			all <- c
		}
	}
	return all, nil
})

// Check returns nil if the system supports asynchronous fsync, and otherwise an error that says why not.
func Check() error {
	_, err := idle()
	return err
}

// Sync does what fsync does, or with dataOnly what fdatasync does.
func Sync(fd uintptr, dataOnly bool) error {
	all, err := idle()
	if err != nil {
		return err
	}
	select {
	case c := <-all:
		err := c.sync(fd, dataOnly)
		if !c.inflight { // Otherwise its completion could be mistaken for that of the next sync.
			all <- c
		}
		return err
	default:
		return ErrRefused
	}
}

// request and completion are struct iocb and struct io_event of linux/aio_abi.h.
type (
	request struct {
		_       [16]byte
		opcode  uint16
		_       int16
		fd      uint32
		_       [32]byte
		flags   uint32
		eventFD uint32
	}
	completion struct {
		_      [16]byte
		result int64
		_      int64
	}
)

const (
	opSync      = 2 // IOCB_CMD_FSYNC
	opSyncData  = 3 // IOCB_CMD_FDSYNC
	flagEventFD = 1 // IOCB_FLAG_RESFD
)

// context runs one sync at a time. None of its system calls blocks.
type context struct {
	id    uintptr
	event syscall.RawConn // an eventfd that the kernel signals. Go's poller reports each signal, so it is never read.
	step  func(uintptr) bool

	request  request
	inflight bool
	result   error
}

func newContext() (*context, error) {
	c := &context{}
	c.step = c.advance
	if _, _, e := syscall.Syscall(syscall.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&c.id)), 0); e != 0 {
		return nil, os.NewSyscallError("io_setup", e)
	}
	// Poll once now, because a seccomp filter may allow starting a sync but forbid reading its completion.
	_, err := c.poll()
	if err == nil {
		err = c.openEvent()
	}
	if err != nil {
		_, _, _ = syscall.Syscall(syscall.SYS_IO_DESTROY, c.id, 0, 0)
		return nil, err
	}
	return c, nil
}

func (c *context) openEvent() error {
	fd, _, e := syscall.Syscall(syscall.SYS_EVENTFD2, 0, syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if e != 0 {
		return os.NewSyscallError("eventfd", e)
	}
	c.request.flags, c.request.eventFD = flagEventFD, uint32(fd)
	f := os.NewFile(fd, "eventfd")
	err := f.SetReadDeadline(time.Time{}) // It fails unless the poller has taken the file.
	if err == nil {
		c.event, err = f.SyscallConn()
	}
	if err != nil {
		return errors.Join(err, f.Close())
	}
	return nil
}

func (c *context) sync(fd uintptr, dataOnly bool) error {
	c.request.fd, c.request.opcode = uint32(fd), opSync
	if dataOnly {
		c.request.opcode = opSyncData
	}
	if err := c.event.Read(c.step); err != nil {
		return err
	}
	return c.result
}

// advance starts the fsync on its first call. Later calls, one per notification from the kernel, check for completion.
// It must run as the Go poller's read callback, because the poller discards notifications that arrive before it starts
// to wait.
func (c *context) advance(uintptr) (done bool) {
	if c.inflight {
		done, c.result = c.poll()
		c.inflight = !done
		return done || c.result != nil
	}
	list := [1]*request{&c.request}
	if n, _, e := syscall.RawSyscall(syscall.SYS_IO_SUBMIT, c.id, 1, uintptr(unsafe.Pointer(&list))); n != 1 {
		c.result = fmt.Errorf("%w: io_submit: %w", ErrRefused, e)
		return true
	}
	c.inflight = true
	return false
}

// poll reports whether the sync has ended, and how.
func (c *context) poll() (done bool, err error) {
	var end completion
	var now syscall.Timespec
	for {
		n, _, e := syscall.RawSyscall6(syscall.SYS_IO_GETEVENTS, c.id, 0, 1, uintptr(unsafe.Pointer(&end)), uintptr(unsafe.Pointer(&now)), 0)
		switch {
		case e == syscall.EINTR:
		case e != 0:
			return false, os.NewSyscallError("io_getevents", e)
		case n == 1 && end.result < 0:
			return true, syscall.Errno(-end.result)
		default:
			return n == 1, nil
		}
	}
}
