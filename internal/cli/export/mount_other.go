//go:build !linux

package export

// isMountPoint leaves it to the rename to refuse a mount point.
func isMountPoint(string) bool { return false }

func mountedElsewhere(string) string { return "" }
