package index

import "unsafe"

// fetch asks the CPU to load n bytes into its cache, without waiting for them.
//
//go:noescape
func fetch(p unsafe.Pointer, n uintptr)
