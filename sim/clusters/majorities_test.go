package clusters

import (
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/sim/simnet"
)

// changeMajority has one majority promise, and the next one keep it. A minority is away while the others serve. One of
// these is restarted, the rest of them goes, and it has to know all that was promised, alone among those who come back and
// have heard of nothing.
func (a *actor) changeMajority() {
	order := a.random.Perm(len(a.w.hosts))
	few := len(order) / 2
	away, heir, rest := order[:few], a.w.hosts[order[few]], order[few+1:]
	a.w.note("only %s will know what is promised now", heir.name)
	a.part(away)
	a.pause(4 * time.Second)
	if a.random.IntN(3) == 0 && a.refuseSync(heir) {
		heir.kill()
		heir.start() // On what the kernel has, which may not be on the disk.
		a.pause(2 * time.Second)
	}
	if a.random.IntN(4) == 0 {
		heir.kill()
	} else {
		heir.cutPower(simfs.Outcome(a.random.IntN(4)))
	}
	a.join(away)
	a.part(rest)
	heir.start()
	a.pause(8 * time.Second)
	a.join(rest)
}

// part cuts some servers off from all others, and join ends that.
func (a *actor) part(some []int) { a.around(some, func(l *simnet.Link) { l.Cut = true }) }
func (a *actor) join(some []int) { a.around(some, (*simnet.Link).Heal) }

func (a *actor) around(some []int, change func(*simnet.Link)) {
	inside := map[int]bool{}
	for _, i := range some {
		inside[i] = true
	}
	for i, x := range a.w.hosts {
		for j, y := range a.w.hosts {
			if inside[i] != inside[j] {
				a.w.wire.Change(x.address, y.address, change)
			}
		}
	}
}

// refuseSync lets a disk refuse the next sync of the log, and reports whether there was one soon. The server has to stop.
func (a *actor) refuseSync(h *host) bool {
	var done atomic.Bool
	h.hook(func(op simfs.Op) error {
		if strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Path, "/wal/") && !done.Swap(true) {
			if l := h.now(); l != nil {
				l.doomed.Store(true)
			}
			return syscall.EIO
		}
		return nil
	})
	for range 100 {
		time.Sleep(20 * time.Millisecond)
		if done.Load() {
			break
		}
	}
	h.hook(nil)
	if done.Load() {
		a.w.note("%s: a sync fails", h.name)
	}
	return done.Load()
}

// comeBack has a server miss so much that it is sent whole states, and cuts its power at one of the calls to its disk that it makes then.
func (a *actor) comeBack() {
	i := a.random.IntN(len(a.w.hosts))
	h := a.w.hosts[i]
	a.w.note("%s misses much", h.name)
	a.part([]int{i})
	time.Sleep(8 * time.Second) // Until the others have a checkpoint, and give up log entries.
	a.pause(8 * time.Second)
	where := []string{"/streams/", "/rocksdb/", "/meta", "/wal/"}[a.random.IntN(4)]
	disk := h.endAt(where, 1+a.random.IntN(40), simfs.Outcome(a.random.IntN(4)))
	a.join([]int{i})
	h.restartIfEnded(disk, 2*time.Second)
}

// restartIfEnded waits for the power cut that endAt has arranged, and then starts the server. It cancels a cut that is late.
func (h *host) restartIfEnded(disk *atomic.Pointer[simfs.FS], within time.Duration) {
	for end := time.Now().Add(within); disk.Load() == nil && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
	}
	h.hook(nil)
	if left := disk.Load(); left != nil {
		h.replug(left)
		h.start()
	}
}

// endAt ends a machine at the nth call from now on that changes something below a directory, and keeps what is left on its
// disk then. Whoever asks for that calls replug when it has happened.
func (h *host) endAt(where string, n int, left simfs.Outcome) *atomic.Pointer[simfs.FS] {
	return h.endWhen(func(op simfs.Op) bool { return strings.Contains(op.Path, where) }, n, left)
}

// endWhen is endAt for the writes that counts accepts.
func (h *host) endWhen(counts func(simfs.Op) bool, n int, left simfs.Outcome) *atomic.Pointer[simfs.FS] {
	var disk atomic.Pointer[simfs.FS]
	var calls atomic.Int64
	if l := h.now(); l != nil {
		now := h.disk
		h.hook(func(op simfs.Op) error {
			if op.Writes() && counts(op) && calls.Add(1) == int64(n) {
				h.w.note("%s ends at %s: %s of what was not synced is left", h.name, op, left)
				l.over.Store(true)
				l.port.Unplug(true)
				disk.Store(now.CrashClone(left, h.w.draw()))
			}
			return nil
		})
	}
	return &disk
}

// replug lets a machine that has ended go on with the disk of that moment.
func (h *host) replug(disk *simfs.FS) {
	<-h.turn
	defer h.free()
	if l := h.now(); l != nil && l.over.Load() {
		h.end(l, true)
		h.disk = disk
		h.bury(l)
	}
}
