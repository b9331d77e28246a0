//go:build unix && !linux

package host

func hasLink(fd int) (bool, error) { return hasLinkByStat(fd) }
