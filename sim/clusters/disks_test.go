package clusters

import (
	"errors"
	"strings"
	"time"

	"github.com/cleatkv/cleat/sim/simfs"
)

// Only one server per run, the unlucky one, loses or corrupts its disk. Every acknowledged write must therefore
// survive, whatever other faults occur. No bucket has its only replica on that server; see scale.

// ruinous lists the faults that destroy data on a disk.
var ruinous = map[string]bool{
	"losses": true, "removals": true, "damage": true, "amnesia": true, "namesakes": true, "rollbacks": true, "clones": true, "intruders": true,
}

// loseDisk restarts a server with the same name and an empty disk.
func (a *actor) loseDisk() {
	h := a.w.unlucky.Load()
	a.end1(h)
	a.pause(5 * time.Second)
	h.replaceDisk()
	h.start()
	a.pause(20 * time.Second)
}

// removeServer removes a server as an operator would, and later starts a new one with its name.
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
			return nil // The removal would lose data, or an earlier attempt has succeeded.
		}
		return err
	})
	a.pause(10 * time.Second)
	if a.random.IntN(3) == 0 {
		h.start() // The removed server is restarted by mistake.
		a.pause(5 * time.Second)
		h.kill()
	}
	h.replaceDisk()
	h.start()
	a.pause(20 * time.Second)
}

// replaceDisk gives a host an empty disk, stopping it first if necessary.
func (h *host) replaceDisk() {
	<-h.turn
	defer h.free()
	h.w.note("%s gets an empty disk", h.name)
	l := h.now()
	h.end(l, true)
	h.disk = simfs.New(h.w.draw(), simfs.Strict)
	h.bury(l)
}

// damageDisk corrupts files of a stopped server.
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

// roll restarts the servers one at a time, as in a rolling upgrade.
func (a *actor) roll() {
	for _, i := range a.random.Perm(len(a.w.hosts)) {
		h := a.w.hosts[i]
		a.w.note("restart %s", h.name)
		h.shutdown()
		h.start()
		a.pause(3 * time.Second)
	}
}
