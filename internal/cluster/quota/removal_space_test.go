package quota

import (
	"testing"
	"time"
)

func TestMinorityPacesRemovalsWhileItsSpaceReturns(t *testing.T) {
	const step = 4 << 20
	space, now := new(RemovalSpace), time.Now()
	for _, c := range []struct {
		name       string
		after      time.Duration
		room       int64
		late, fits bool
	}{
		{"it has room", 0, step, false, true},
		{"it is reclaiming", time.Second, -step, false, false},
		{"the delete would time out", 0, -step, true, true},
		{"space has returned", time.Second, step, false, true},
		{"it is reclaiming again", 2 * time.Second, -step, false, false},
		{"no space returns", 2 * time.Second, -step, false, true},
	} {
		now = now.Add(c.after)
		space.record(3, RemovalRoom{Paced: c.room, Urgent: c.room, Last: c.room}, 0, now)
		q := DiskQuorum{Leader: 1, Voters: []uint64{1, 2, 3}, Majority: 2, MajorityOnly: c.late}
		if fits := space.Take(q, step, false, now); fits != c.fits {
			t.Errorf("%s: a delete fits: %t", c.name, fits)
		}
		if kept := space.TakeUrgent(q, step); kept != step {
			t.Errorf("%s: an expiry keeps only %d bytes", c.name, kept)
		}
		space.Settle(space.inFlight, 0)
	}
}
