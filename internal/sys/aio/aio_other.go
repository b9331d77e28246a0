//go:build !linux || !(amd64 || arm64)

package aio

// Check returns why the system offers no asynchronous syncs.
func Check() error { return ErrRefused }

// Sync is always refused here.
func Sync(uintptr, bool) error { return ErrRefused }
