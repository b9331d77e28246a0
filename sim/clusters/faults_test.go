package clusters

import (
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/sim/simnet"
)

// actor is one kind of trouble. Several are at work at once, each with random numbers of its own; which ones are there
// follows from the seed, so that some runs have much of little.
type actor struct {
	w      *world
	name   string
	random *rand.Rand
	end    time.Time
}

// actors are all kinds of trouble there are.
var actors = map[string]func(*actor){
	"crashes":    (*actor).crash,
	"links":      (*actor).spoilLink,
	"syncs":      (*actor).failSync,
	"slowness":   (*actor).slow,
	"hangs":      (*actor).hang,
	"blackouts":  (*actor).blackout,
	"clocks":     (*actor).setClock,
	"excursions": (*actor).excursion,
	"scaling":    (*actor).scale,
	"moves":      (*actor).move,
	"places":     (*actor).place,
	"rebirths":   (*actor).rebirth,
	"losses":     (*actor).loseDisk,
	"removals":   (*actor).removeServer,
	"damage":     (*actor).damageDisk,
	"restarts":   (*actor).roll,

	"majorities": (*actor).changeMajority,
	"strandings": (*actor).strand,
	"amnesia":    (*actor).forget,
	"learners":   (*actor).teach,
	"comebacks":  (*actor).comeBack,
	"swarms":     (*actor).swarm,
	"pipelines":  (*actor).pipeline,
	"orphans":    (*actor).orphan,
	"rests":      (*actor).rest,
	"marks":      (*actor).spoilIdentity,
	"rollbacks":  (*actor).rollBack,
	"clones":     (*actor).clone,
	"intruders":  (*actor).namesake,
	"namesakes":  (*actor).loseDisks,
	"operator":   (*actor).operate,
	"holders":    (*actor).cutOffHolder,
	"shrinks":    (*actor).shrink,
}

// harm lets things go wrong for a while.
func (w *world) harm(span time.Duration) {
	var all sync.WaitGroup
	names := strings.Fields(*only)
	if len(names) == 0 {
		for _, name := range sorted(actors) {
			if w.randomOf(name).IntN(10) < 6 { // Whatever other kinds there are.
				names = append(names, name)
			}
		}
	}
	names = w.withOperator(names)
	for _, b := range w.buckets {
		b.history.clocks = !slices.Contains(names, "clocks")
	}
	if slices.ContainsFunc(names, func(name string) bool { return ruinous[name] }) {
		names = slices.DeleteFunc(names, func(name string) bool { return name == "rests" }) // It has buckets with one replica.
		w.unlucky.Store(w.hosts[w.draw()%uint64(len(w.hosts))])
	}
	w.note("for %s: %s", span, strings.Join(names, ", "))
	for _, name := range names {
		a := &actor{w: w, name: name, random: w.randomOf(name), end: time.Now().Add(span)}
		do := actors[name]
		if do == nil {
			continue // "none" is a way to have none.
		}
		all.Go(func() {
			for a.pause(6 * time.Second); time.Now().Before(a.end) && !w.over(); a.pause(6 * time.Second) {
				do(a)
			}
		})
	}
	time.Sleep(span)
	all.Wait()
	w.checkZones(names)
}

// randomOf gives the random numbers of something with a name.
func (w *world) randomOf(name string) *rand.Rand {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name))
	return rand.New(rand.NewPCG(w.seed, h.Sum64()))
}

// pause lets some time pass, up to a limit, more often little than much.
func (a *actor) pause(limit time.Duration) {
	f := a.random.Float64()
	time.Sleep(time.Duration(f * f * float64(limit)))
}

func (a *actor) host() *host { return a.w.hosts[a.random.IntN(len(a.w.hosts))] }

func (a *actor) two() (x, y *host) {
	all := a.random.Perm(len(a.w.hosts))
	return a.w.hosts[all[0]], a.w.hosts[all[1]]
}

// crash ends a server in one way or another, and starts it again.
func (a *actor) crash() {
	h := a.host()
	a.end1(h)
	a.pause(5 * time.Second)
	h.start()
}

// end1 ends one server.
func (a *actor) end1(h *host) {
	switch a.random.IntN(4) {
	case 0:
		a.w.note("stop %s", h.name)
		h.shutdown()
	case 1:
		a.w.note("kill %s", h.name)
		h.kill()
	default:
		h.cutPower(simfs.Outcome(a.random.IntN(4)))
	}
}

// blackout takes all servers at one time.
func (a *actor) blackout() {
	a.pause(5 * time.Second)
	power := a.random.IntN(2) == 0
	for _, h := range a.w.hosts {
		if power {
			h.cutPower(simfs.Outcome(a.random.IntN(4)))
		} else {
			a.w.note("kill %s", h.name)
			h.kill()
		}
	}
	for _, i := range a.random.Perm(len(a.w.hosts)) {
		a.pause(time.Second)
		a.w.hosts[i].start()
	}
}

// spoilLink makes ways between servers bad for a while.
func (a *actor) spoilLink() {
	x, y := a.two()
	type way struct{ from, to string }
	ways := []way{{x.address, y.address}}
	what := x.name + " to " + y.name
	switch a.random.IntN(4) {
	case 0:
		ways, what = append(ways, way{y.address, x.address}), x.name+" and "+y.name
	case 1, 2: // One server and all others: what it sends, what it hears, or both.
		ways, what = nil, "around "+x.name
		side := a.random.IntN(3)
		for _, h := range a.w.hosts {
			if h != x && side != 0 {
				ways = append(ways, way{x.address, h.address})
			}
			if h != x && side != 1 {
				ways = append(ways, way{h.address, x.address})
			}
		}
	}
	how, change := "cut", func(l *simnet.Link) { l.Cut = true }
	switch a.random.IntN(5) {
	case 0:
		delay := time.Duration(a.random.IntN(600)) * time.Millisecond
		how, change = "late by "+delay.String(), func(l *simnet.Link) { l.Delay, l.Jitter = delay, delay/2+1 }
	case 1:
		how, change = "lossy", func(l *simnet.Link) { l.Loss = 0.2 }
	case 2:
		a.w.note("reset %s", what)
		for _, l := range ways {
			a.w.wire.BreakAll(l.from, l.to)
		}
		return
	}
	a.w.note("%s is %s", what, how)
	for _, l := range ways {
		a.w.wire.Change(l.from, l.to, change)
	}
	a.pause(10 * time.Second)
	a.w.note("%s is well", what)
	for _, l := range ways {
		a.w.wire.Change(l.from, l.to, (*simnet.Link).Heal)
	}
}

// failSync lets a disk refuse a sync. The server has to stop. It is started again on what the kernel still has, which may
// not be on the disk, and then the power is cut.
func (a *actor) failSync() {
	h := a.host()
	if !a.refuseSync(h) {
		return
	}
	a.pause(time.Second)
	h.kill()
	h.start()
	a.pause(4 * time.Second)
	h.cutPower(simfs.Outcome(a.random.IntN(4)))
	a.pause(2 * time.Second)
	h.start()
}

// slow lets the syncs of a disk take long.
func (a *actor) slow() {
	h := a.host()
	by := time.Duration(1+a.random.IntN(200)) * time.Millisecond
	a.w.note("%s: each sync takes %s", h.name, by)
	h.hook(func(op simfs.Op) error {
		if strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Path, "/wal/") {
			time.Sleep(by)
		}
		return nil
	})
	a.pause(10 * time.Second)
	a.w.note("%s: the disk is well", h.name)
	h.hook(nil)
}

// setClock sets a wall clock, which then runs up to a hundredth too fast or too slow.
func (a *actor) setClock() {
	h := a.host()
	by := time.Duration((a.random.Float64() - 0.5) * float64([]time.Duration{time.Second, time.Minute, 2 * time.Hour}[a.random.IntN(3)]))
	a.w.note("the clock of %s is set by %s", h.name, by)
	h.clock.set(by, (a.random.Float64()-0.5)/50)
}

// heal ends all faults.
func (w *world) heal() {
	w.note("heal")
	for _, h := range w.hosts {
		h.hook(nil)
		h.start()
	}
	w.wire.Heal()
}
