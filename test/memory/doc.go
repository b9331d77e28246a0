// Package memory tests that servers and continuous backups stay within the memory of their containers. It needs Linux.
//
// A case calls start, which fails the test if a process exceeds its limit, and then applies its load:
//
//	s := start(t, 3, 256) // three servers in containers of 256 MiB
//	b := s.create("b", jetstream.MemoryStorage, 16_000)
//	b.put(first(1000))
//
// The limit is not enforced, so that a failure shows how much was needed.
package memory
