//go:build linux

package main

import (
	"math/rand/v2"
	"strconv"
)

// random yields the same keys and values on every run.
type random struct{ *rand.Rand }

func newRandom(seed uint64, client int) random {
	return random{rand.New(rand.NewPCG(seed, uint64(client)))}
}

// noise is the source of all values. It is random, so that values do not compress.
var noise = func() []byte {
	b := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // It cannot fail.
	return b
}()

func (r random) value(size int) []byte {
	at := r.IntN(len(noise) - size)
	return noise[at : at+size : at+size]
}

// appendKey appends a key such as p07.k100000107. There are a hundred prefixes.
func appendKey(b []byte, i int) []byte {
	b = append(b, 'p', byte('0'+i/10%10), byte('0'+i%10), '.', 'k')
	return strconv.AppendInt(b, int64(100_000_000+i), 10)
}

func key(i int) string { return string(appendKey(nil, i)) }
