//go:build !amd64

package index

import "unsafe"

// fetch loads n bytes into the CPU cache by reading one byte of each cache line. It returns a result and is not
// inlined, so that the compiler cannot drop the reads.
//
//go:noinline
func fetch(p unsafe.Pointer, n uintptr) (sum byte) {
	for i := uintptr(0); i < n; i += cacheLine {
		sum += *(*byte)(unsafe.Add(p, i))
	}
	return sum
}
