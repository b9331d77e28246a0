//go:build !linux

package rawio

// delayAcks does nothing, because other systems delay TCP acknowledgements by default.
func delayAcks(uintptr) {}
