package clusters

import (
	"bytes"
	"fmt"
)

// complains judges what a server logs as an error. One that calls something of its own lost, damaged or in doubt, on a disk
// that has kept all it promised, has lost it by itself. It may get that back from others and nobody notice, until they
// have lost it too.
func (l *life) complains(line []byte) {
	if l.over.Load() || l.doomed.Load() || l.host.intruder || l.host == l.host.w.unlucky.Load() {
		return
	}
	if l.host.w.done.Load() && bytes.Contains(line, []byte("lost its quorum for good")) {
		return // The cluster was recovered from one server, which did not have every bucket.
	}
	// fillRepeatedly writes enough to fill a healthy server's small disk until the server reclaims space, so the message
	// is correct. fillRepeatedly itself checks that each WAL stays bounded and that writes resume.
	if l.host.w.bulkWrites.Load() && bytes.Contains(line, []byte("Disk is nearly full")) {
		return
	}
	for _, fine := range []string{"Stream has no leader", "KV_memory", "KV_" + singlePrefix} { // Others are away; what is in memory goes with the process.
		if bytes.Contains(line, []byte(fine)) {
			return
		}
	}
	l.host.w.violated(fmt.Errorf("%s has a sound disk, and logs %s", l.host.name, line))
}
