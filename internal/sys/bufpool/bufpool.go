// Package bufpool recycles the large buffers through which a value passes on its way to the log and the engine. A new
// buffer of that size is zeroed and often page-faulted, which costs several times as much as the copy into it.
package bufpool

import (
	"math/bits"
	"sync"

	"github.com/cleatkv/cleat/internal/invariant"
)

// MinBytes is the capacity of the smallest recycled buffer. The runtime serves smaller ones cheaply.
const MinBytes = 1 << minShift

// MaxBytes is the capacity of the largest recycled buffer.
const MaxBytes = 1 << maxShift

// Each doubling of the capacity has four size classes, so at most a fifth of a buffer is unused.
const (
	minShift = 15
	maxShift = 23
	steps    = 4
)

var pools [(maxShift-minShift)*steps + 1]sync.Pool

// class returns the smallest size class that holds n bytes, and its capacity. ok is false if such buffers are not
// recycled.
func class(n int) (index, capacity int, ok bool) {
	if n < MinBytes || n > MaxBytes {
		return 0, 0, false
	}
	shift := bits.Len(uint(n)) - 1
	step := 1 << shift / steps
	count := (n + step - 1) / step
	return (shift-minShift)*steps + count - steps, count * step, true
}

// Get returns a buffer of length n with arbitrary content. The caller owns it and need not return it.
func Get(n int) []byte {
	index, capacity, ok := class(n)
	if !ok {
		return make([]byte, n)
	}
	if b, ok := pools[index].Get().(*[]byte); ok {
		return (*b)[:n]
	}
	return make([]byte, n, capacity)
}

// Put recycles a buffer if its capacity is that of a size class. No slice of the buffer may be used afterwards.
func Put(b []byte) {
	index, capacity, ok := class(cap(b))
	if !ok || capacity != cap(b) {
		return
	}
	if invariant.Enabled {
		clear(b[:capacity]) // Zero the buffer, so that a use after Put shows up immediately.
	}
	whole := b[:capacity] // Declared here so that only a recycled buffer allocates a slice header.
	pools[index].Put(&whole)
}
