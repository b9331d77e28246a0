//go:build unix && !linux

package child

// hasSubreaper is false on this platform, so a job is only its process group.
const hasSubreaper = false

func becomeSubreaper() {}

func descendants(int, []process) []process { return nil }
