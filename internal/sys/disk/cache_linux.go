package disk

import "golang.org/x/sys/unix"

// DropCache advises the kernel to release the clean pages of a range that is unlikely to be read again. It never
// discards data, so an error is of no consequence.
func (f *writable) DropCache(offset, length int64) {
	_ = unix.Fadvise(int(f.Fd()), offset, length, unix.FADV_DONTNEED)
}
