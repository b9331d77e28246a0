//go:build !linux

package rawio

// delayAcks does nothing, because other systems delay TCP acknowledgements by default.
func delayAcks(uintptr) {}

func acknowledged(uintptr) uint64 { return 0 }

func unsent(uintptr) int { return 0 }

func sendRoom(uintptr) int { return 0 }
