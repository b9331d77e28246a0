package mirror

import "testing"

func TestRemovalsLimitReadingOnlyByTheirBytes(t *testing.T) {
	for name, c := range map[string]struct {
		messages, removals, bytesEach int
		room                          bool
	}{
		"many messages":                   {copiesMax, 0, 100, false},
		"a purge of 48,000 keys":          {1, 1500, 1000, true},
		"many messages behind that purge": {copiesMax, 1500, 1000, false},
		"a purge beyond the memory limit": {0, 1500, copyBytesMax / 1000, false},
	} {
		copier := &copier{buf: make([]byte, c.bytesEach)}
		for range c.messages {
			copier.charge()
		}
		for range c.removals {
			copier.chargeRemovals()
		}
		if copier.hasRoom() != c.room {
			t.Errorf("%s: room is %t", name, !c.room)
		}
	}
}
