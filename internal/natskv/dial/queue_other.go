//go:build !linux && !darwin

package dial

func sendQueue(uintptr) int64    { return 0 }
func receiveQueue(uintptr) int64 { return 0 }
