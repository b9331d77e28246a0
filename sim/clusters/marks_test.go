package clusters

import (
	"github.com/cleatkv/cleat/sim/simfs"
)

// spoilIdentity corrupts one of the two copies of server.id or genesis. Within a run it always picks the same copy.
func (a *actor) spoilIdentity() {
	h := a.host()
	a.end1(h)
	name := []string{"/data/", "/data/copies/"}[a.w.seed%2] + []string{"server.id", "genesis"}[a.random.IntN(2)]
	h.spoil(name, func(disk *simfs.FS) error {
		if a.random.IntN(2) == 0 {
			return disk.LoseFile(name)
		}
		return disk.FlipBit(name, a.random.Int64N(20), 3)
	})
	h.start()
}

// spoil modifies the disk of a stopped host.
func (h *host) spoil(name string, change func(*simfs.FS) error) {
	<-h.turn
	defer h.free()
	if h.now() == nil {
		h.w.note("%s: %s is damaged: %v", h.name, name, change(h.disk))
	}
}
