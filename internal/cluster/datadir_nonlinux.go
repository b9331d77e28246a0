//go:build unix && !linux

package cluster

func linkCount(fd int) (uint64, error) { return linkCountByStat(fd) }
