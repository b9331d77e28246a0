//go:build unix && !linux

package cluster

func hasLink(fd int) (bool, error) { return hasLinkByStat(fd) }
