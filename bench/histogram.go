//go:build linux

package main

import "math/bits"

// histogram counts nanoseconds in 64 buckets per power of two, so a bucket is at most 1.6 % wide.
type histogram struct {
	n   int64
	max int64
	b   [64*36 + 64]int64
}

func (h *histogram) add(v int64) {
	if v < 0 {
		v = 0
	}
	h.n++
	if v > h.max {
		h.max = v
	}
	h.b[bucketOf(v)]++
}

func bucketOf(v int64) int {
	if v < 128 {
		return int(v)
	}
	e := bits.Len64(uint64(v)) - 7
	i := e*64 + int(v>>e)
	if i >= len(histogram{}.b) {
		i = len(histogram{}.b) - 1
	}
	return i
}

func bucketMid(i int) int64 {
	if i < 128 {
		return int64(i)
	}
	e := i/64 - 1
	return int64(i-e*64)<<e + int64(1)<<e/2
}

func (h *histogram) merge(o *histogram) {
	h.n += o.n
	h.max = max(h.max, o.max)
	for i, c := range o.b {
		h.b[i] += c
	}
}

// quantile returns the value below which the share q of the samples lie.
func (h *histogram) quantile(q float64) int64 {
	if h.n == 0 {
		return 0
	}
	want := int64(q * float64(h.n))
	var seen int64
	for i, c := range h.b {
		seen += c
		if seen > want {
			return min(bucketMid(i), h.max)
		}
	}
	return h.max
}
