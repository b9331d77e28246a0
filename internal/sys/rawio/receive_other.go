//go:build !linux || !(amd64 || arm64)

package rawio

// Receiver reads a socket. On this system it does not learn whether more is there.
type Receiver struct{}

// Prepare comes before the first Receive.
func (r *Receiver) Prepare(uintptr) {}

// Receive tries once. Zero and no error mean that nothing is there now. more is false only if nothing was left.
func (r *Receiver) Receive(fd uintptr, p []byte) (n int, more bool, err error) {
	n, err = Read(fd, p)
	return n, n > 0, err
}
