package clusters

import (
	"errors"
	"strings"
	"time"

	"github.com/cleatkv/cleat/sim/simfs"
)

// Disks are lost and damaged on one server of a run, the unlucky one. So whatever was acknowledged is still on a majority,
// at any moment and whatever else goes wrong, and must not be lost. No bucket has its only replica then: see scale.

// ruinous are the kinds of trouble that destroy what a disk holds.
var ruinous = map[string]bool{
	"losses": true, "removals": true, "damage": true, "amnesia": true, "namesakes": true, "rollbacks": true, "clones": true, "intruders": true,
}

// loseDisk has a server come back with its name and an empty disk.
func (a *actor) loseDisk() {
	h := a.w.unlucky.Load()
	a.end1(h)
	a.pause(5 * time.Second)
	h.replaceDisk()
	h.start()
	a.pause(20 * time.Second)
}

// removeServer has an operator declare a server gone, and a new one with its name take part some time later.
func (a *actor) removeServer() {
	h := a.w.unlucky.Load()
	a.end1(h)
	a.pause(2 * time.Second)
	a.w.within(longest, "remove "+h.name, func() error {
		other := a.host()
		if other == h {
			return errUnknown
		}
		_, err := other.call("SERVER.REMOVE", map[string]any{"peer": h.name})
		a.w.note("%s removes %s: %v", other.name, h.name, err)
		if r := (*refusal)(nil); errors.As(err, &r) {
			return nil // Too much would be lost with it, or an earlier try has succeeded.
		}
		return err
	})
	a.pause(10 * time.Second)
	if a.random.IntN(3) == 0 {
		h.start() // Somebody does not know that it was removed.
		a.pause(5 * time.Second)
		h.kill()
	}
	h.replaceDisk()
	h.start()
	a.pause(20 * time.Second)
}

// replaceDisk puts an empty disk into a machine that stands still, or stops it.
func (h *host) replaceDisk() {
	<-h.turn
	defer h.free()
	h.w.note("%s gets an empty disk", h.name)
	l := h.now()
	h.end(l, true)
	h.disk = simfs.New(h.w.draw(), simfs.Strict)
	h.bury(l)
}

// damageDisk damages files of a server that stands still.
func (a *actor) damageDisk() {
	h := a.w.unlucky.Load()
	a.end1(h)
	for range 1 + a.random.IntN(3) {
		a.damageFile(h)
	}
	a.pause(time.Second)
	h.start()
	a.pause(20 * time.Second)
}

func (a *actor) damageFile(h *host) {
	<-h.turn
	defer h.free()
	files := h.disk.Files()
	if h.now() != nil || len(files) == 0 {
		return
	}
	name := files[a.random.IntN(len(files))]
	info, err := h.disk.Stat(name)
	if err != nil || info.Size() == 0 {
		return
	}
	at := a.random.Int64N(info.Size())
	var what string
	switch a.random.IntN(5) {
	case 0, 1:
		what, err = "a flipped bit", h.disk.FlipBit(name, at, uint(a.random.IntN(8)))
	case 2:
		what, err = "an unreadable sector", h.disk.BreakSector(name, at/simfs.SectorSize)
	case 3:
		what, err = "zeros", h.disk.ZeroSector(name, at/simfs.SectorSize)
	default:
		what, err = "no such file any more", h.disk.LoseFile(name)
	}
	if err == nil {
		a.w.note("%s: in %s, at %d of %d: %s", h.name, strings.TrimPrefix(name, "/data/"), at, info.Size(), what)
	}
}

// roll restarts one server after the other, as for a new version.
func (a *actor) roll() {
	for _, i := range a.random.Perm(len(a.w.hosts)) {
		h := a.w.hosts[i]
		a.w.note("restart %s", h.name)
		h.shutdown()
		h.start()
		a.pause(3 * time.Second)
	}
}
