//go:build !linux || !(amd64 || arm64)

package rawio

// Receiver reads a socket. On this system it cannot learn whether more data is pending.
type Receiver struct{}

// Prepare must be called before the first Receive.
func (r *Receiver) Prepare(uintptr) {}

// Receive reads once without blocking. It returns 0 and no error if no data is available. The more result is false only
// if the socket is now empty.
func (r *Receiver) Receive(fd uintptr, p []byte) (n int, more bool, err error) {
	n, err = Read(fd, p)
	return n, n > 0, err
}
