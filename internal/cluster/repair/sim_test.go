package repair

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/sim/simfs"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of the simulation")
	seeds     = flag.Uint64("seeds", 3000, "how many seeds to run")
)

const self = 7 // the replica's Raft id

var errFault = errors.New("a simulated fault")

// world is one replica: the real machine, real records on a disk that loses what was not synced, and a model of the log and
// the storage. Actions and disk operations fail, and the power goes before, within and after each action.
type world struct {
	t       *testing.T
	random  *rand.Rand
	disk    *simfs.FS
	records *Records
	health  Health
	used    map[[2]uint8]bool // states, and the events that changed something in them
	wrong   error             // the first violated invariant

	calm, dark bool // no more faults; the power is gone

	// flaws lists the replica's damage. A restart detects damage of unknown extent only until the state machine has
	// recorded it.
	flaws, visible map[Kind]bool
	frozen         bool
	removing       bool // the log is removed, though not durably
	logGone        bool
	removed        bool // as far as the server knows; a restart forgets it
}

func simulate(t *testing.T, seed uint64, used map[[2]uint8]bool) error {
	w := &world{t: t, random: rand.New(rand.NewPCG(seed, 0)), disk: simfs.New(seed, simfs.Strict), used: used, flaws: map[Kind]bool{}, visible: map[Kind]bool{}}
	must(t, durable.MakeDir(w.disk, w.disk.PathDir(dir)))
	w.frozen = w.chance(8)
	if w.frozen {
		must(t, load(t, w.disk).Write(name, Record{Frozen, "{}"}))
	}
	w.restart()
	for range 30 {
		if w.dark || w.removed || w.chance(8) {
			w.restart()
		} else {
			w.event()
		}
	}
	w.calm = true
	w.restart()
	if !w.health.Established() {
		w.failf("%s is never established", w.health.State)
	}
	return w.wrong
}

func (w *world) chance(oneIn int) bool { return w.random.IntN(oneIn) == 0 }

func (w *world) failf(format string, args ...any) {
	if w.wrong == nil {
		w.wrong = fmt.Errorf(format, args...)
	}
}

func (w *world) fault(oneIn int) error {
	w.dark = w.dark || !w.calm && w.chance(oneIn)
	if w.dark || !w.calm && w.chance(oneIn) {
		return errFault
	}
	return nil
}

// event injects a random event that is possible in the current state.
func (w *world) event() {
	kind, h := Opened+Kind(w.random.IntN(int(Deleted-Opened)+1)), w.health
	switch kind {
	case StateLost, EntriesLost, LogLost, Differs:
		if h.State == Diverged || h.State == Frozen || kind == Differs && !h.State.MayRun() || w.logGone {
			return // Nothing looks at it.
		}
		w.flaws[kind], w.visible[kind] = true, true
	case StateRebuilt, EntriesFound, Chosen:
		if !h.Established() {
			kind = Tick
		} else if kind == StateRebuilt && h.State == LogOnly {
			w.flaws[StateLost], w.visible[StateLost] = true, false // A half-filled engine looks intact.
			if w.fault(4) != nil {
				return
			}
			delete(w.flaws, StateLost)
		}
	case Replaced, Deleted:
		w.removed = w.chance(3)
		if !w.removed {
			kind = Tick
		}
	}
	w.handle(kind)
	if !w.removed && !w.dark {
		w.judge("while running", w.health.State)
	}
}

func (w *world) handle(kind Kind) {
	was := w.health.State
	w.health, _ = w.health.Run(Event{kind, self, errFault}, w.do)
	if w.health.State != was {
		w.used[[2]uint8{uint8(was), uint8(kind)}] = true
	}
	if s := w.health.State; !s.MayRun() && w.health.Established() && !w.dark {
		w.visible = map[Kind]bool{EntriesLost: w.flaws[EntriesLost] && s == Suspect}
	}
}

func (w *world) do(h Health, a Action) error {
	if err := w.fault(12); err != nil {
		return err
	}
	switch a {
	case WriteRecord:
		return w.records.Write(name, h.Record)
	case RemoveRecord:
		return w.records.Remove(name)
	case WriteEntries:
		delete(w.flaws, EntriesLost)
		delete(w.visible, EntriesLost)
	case ClearStorage:
		w.flaws[StateLost], w.visible[StateLost] = true, false
	case ForceNewGroup:
		w.frozen = false
	case RemoveLog:
		w.removing = true
	case SyncLog:
		w.logGone = w.logGone || w.removing
	}
	return nil
}

// restart cuts the power, and starts as package cluster does: the record first, then what opening the replica finds.
func (w *world) restart() {
	w.disk = w.disk.CrashClone(simfs.Outcome(w.random.IntN(4)), w.random.Uint64())
	w.logGone = w.logGone || w.removing && w.chance(2)
	w.dark, w.removing, w.removed, w.health = false, false, false, Health{}
	w.records = load(w.t, w.disk)
	r := w.records.Get(name)
	if old := asReleased(w.disk); old != r.State {
		w.failf("it is read as %s, and by an earlier release as %s", r.State, old)
	}
	if r.State == Suspect && !w.flaws[EntriesLost] {
		w.failf("a repaired replica is suspect still, and will be given up")
	}
	if r.State != Sound {
		w.health = Restore(self, r, errFault)
	}
	w.disk.SetHook(func(simfs.Op) error { return w.fault(60) })
	_ = w.records.Merge()
	found := slices.DeleteFunc([]Kind{LogLost, Differs, EntriesLost, StateLost}, func(k Kind) bool { return !w.visible[k] })
	if slices.Contains(found, EntriesLost) && slices.Contains(found, StateLost) {
		found[0] = LogLost
	}
	for _, kind := range append(found, Tick) {
		w.handle(kind)
	}
	w.judge("after a restart", w.health.State)
}

// judge fails the run if the replica participates as if it still had data that it has lost.
func (w *world) judge(when string, s State) {
	mustNotVote := w.frozen || w.flaws[LogLost] || w.flaws[EntriesLost] || w.flaws[Differs]
	if !w.logGone && ((s.MayRun() || s == LogOnly) && mustNotVote || s.MayRun() && w.flaws[StateLost]) {
		w.failf("%s it is %s, with flaws %v, frozen: %v", when, s, w.flaws, w.frozen)
	}
}

func TestSimHealth(t *testing.T) {
	used := make(map[[2]uint8]bool)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if err := simulate(t, seed, used); err != nil {
			t.Fatalf("%v\nreplay: go test ./internal/cluster/repair -run TestSimHealth -seed %d -seeds 1", err, seed)
		}
	}
	for _, row := range transitions {
		for _, from := range row.from {
			if *seeds >= 1000 && from != row.to && !used[[2]uint8{uint8(from), uint8(row.on)}] {
				t.Errorf("event %d never took a %s replica anywhere", row.on, from)
			}
		}
	}
}

// The simulation finds each of these wrong rows.
func TestSimFindsWrongTransitions(t *testing.T) {
	right := transitions
	defer func() { transitions = right }()
	for what, row := range map[string]transition{
		"a loss is not recorded":               {[]State{Sound}, LogLost, Failed, nil},
		"a lost replica votes":                 {[]State{Lost}, StateLost, LogOnly, nil},
		"the storage goes before the record":   {[]State{Sound}, StateLost, LogOnly, []Action{ClearStorage}},
		"the log is repaired under the record": {[]State{Suspect}, EntriesFound, Sound, []Action{WriteEntries, RemoveRecord}},
		"a frozen replica thaws early":         {[]State{Frozen}, Chosen, Sound, []Action{RemoveRecord, ForceNewGroup}},
		"a replaced replica is forgotten":      {[]State{Lost}, Replaced, Sound, []Action{RemoveRecord}},
		"the record goes before the log":       {[]State{Diverged}, Deleted, Sound, []Action{RemoveLog, RemoveRecord}},
	} {
		transitions = append([]transition{row}, right...)
		seed := uint64(1)
		for ; simulate(t, seed, map[[2]uint8]bool{}) == nil; seed++ {
			if seed == 3000 {
				t.Fatalf("not found: %s", what)
			}
		}
		t.Logf("seed %d finds that %s", seed, what)
	}
}

func TestEventOfAnotherReplicaIsIgnored(t *testing.T) {
	h := Restore(self, Record{State: Suspect}, errFault)
	for kind := Opened; kind <= Deleted; kind++ {
		if now, a := h.Step(Event{Kind: kind, Replica: self + 1}); now.State != Suspect || a != None {
			t.Errorf("event %d: %s, action %d", kind, now.State, a)
		}
	}
}
