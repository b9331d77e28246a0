//go:build !linux || !(amd64 || arm64)

package aio

// Check always returns ErrRefused, because asynchronous fsync is not supported on this platform.
func Check() error { return ErrRefused }

// Sync is always refused here.
func Sync(uintptr, bool) error { return ErrRefused }
