package sweep

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

const mib, gib = 1 << 20, 1 << 30

// rig drives a schedule with its own clock.
type rig struct {
	*schedule
	t     *testing.T
	now   time.Time
	sizes map[wal.GroupID]int64
	index uint64
}

func newRig(t *testing.T, sizes map[wal.GroupID]int64) *rig {
	now := time.Unix(1_800_000_000, 0)
	return &rig{schedule: newSchedule(now, 1), t: t, now: now, sizes: sizes}
}

func (r *rig) purge(groups ...wal.GroupID) {
	for _, g := range groups {
		r.index++
		r.note(r.now, g, r.index, true)
	}
}

// poll advances the clock, and returns the jobs that start.
func (r *rig) poll(d time.Duration) []job {
	r.now = r.now.Add(d)
	for _, g := range r.unmeasured(r.now) {
		r.measured(r.now, g, r.sizes[g], nil)
	}
	return r.start(r.now)
}

// await returns the time until a group's job starts. No other may start before it.
func (r *rig) await(g wal.GroupID) time.Duration {
	r.t.Helper()
	for began := r.now; r.now.Sub(began) < 2*day; {
		if started := r.poll(time.Second); len(started) == 1 && started[0].group == g {
			return r.now.Sub(began)
		} else if len(started) > 0 {
			r.t.Fatalf("waiting for group %d, after %s: %+v", g, r.now.Sub(began), started)
		}
	}
	r.t.Fatalf("group %d does not start", g)
	return 0
}

// sweep purges a group, rewrites all of it, and returns how long that had to wait.
func (r *rig) sweep(g wal.GroupID) time.Duration {
	r.t.Helper()
	r.purge(g)
	waited := r.await(g)
	r.wrote(g, r.sizes[g], nil)
	r.finish(r.now, g)
	return waited
}

func (r *rig) restart(saved record) {
	r.t.Helper()
	content, err := json.Marshal(saved)
	var read record
	if err = errors.Join(err, json.Unmarshal(content, &read)); err != nil {
		r.t.Fatal(err)
	}
	r.schedule = newSchedule(r.now, 1)
	r.restore(r.now, read)
}

func (r *rig) expectWait(what string, got, least, most time.Duration) {
	r.t.Helper()
	if got < least || got > most {
		r.t.Errorf("%s has waited %s, want %s to %s", what, got, least, most)
	}
}

func TestRepeatedSweepsWaitInProportionToTheirSize(t *testing.T) {
	for size, wait := range map[int64]time.Duration{mib: delay, 512 * mib: 135 * time.Minute, 2 * gib: day} {
		r := newRig(t, map[wal.GroupID]int64{1: size})
		r.expectWait("the first sweep", r.sweep(1), delay, delay)
		r.restart(r.takeRecord())
		r.expectWait("the second sweep", r.sweep(1), wait, wait+time.Second)
	}
}

func TestSmallBucketDoesNotWaitForALargeOne(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: gib, 2: mib, 3: 100 * gib})
	r.sweep(2)
	r.purge(3)
	r.await(3) // It stays active.
	r.sweep(1)
	r.purge(1)
	for range 20 {
		r.expectWait("the small bucket", r.sweep(2), delay, restTime)
	}
	r.await(1)
	r.expectWait("the small bucket, just after the large one has taken the balance", r.sweep(2), delay, delay)
}

func TestFirstSweepIgnoresDebtAndRepeatedSweeps(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: mib, 2: 10 * gib, 3: mib})
	for range 5 {
		r.sweep(1)
	}
	r.charge(gib)
	r.purge(1)
	r.expectWait("a first sweep", r.sweep(2), delay, delay)
	r.note(r.now, removedData, 0, false)
	r.expectWait("a deleted bucket", r.await(removedData), delay, delay)
	r.charge(100 * gib)
	r.expectWait("a first sweep beyond the overdraft", r.sweep(3), time.Hour, 3*time.Hour)
}

func TestUnusedCreditReturnsToTheBudget(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: 512 * mib})
	r.sweep(1)
	r.purge(1)
	r.await(1)
	r.wrote(1, mib, nil)
	r.finish(r.now, 1)
	r.expectWait("the sweep after a cheap one", r.sweep(1), delay, delay)
}

func TestDemandIsOutsideTheBudget(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: 2 * gib})
	r.sweep(1)
	for range 2 * restBurst {
		r.purge(1)
		r.poll(time.Minute)
		wanted, balance := r.index, r.budget.balance
		r.demand(1, wanted)
		r.expectWait("a demanded sweep", r.await(1), 0, time.Second)
		r.purge(1)
		r.wrote(1, 2*gib, nil)
		if p := progressOf(r.demand(1, wanted)); p.Done || p.Written != 2*gib || r.budget.balance < balance {
			t.Fatalf("%+v; the balance went from %d to %d", p, balance, r.budget.balance)
		}
		r.finish(r.now, 1)
		if r.demand(1, wanted) != nil || len(r.poll(time.Hour)) > 0 {
			t.Fatal("the demand includes a later purge")
		}
	}
}

func TestDemandCoversTheJobBehindAnActiveOne(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: 2 * gib})
	r.purge(1)
	r.await(1)
	r.purge(1)
	r.demand(1, r.index)
	if len(r.poll(time.Minute)) > 0 {
		t.Fatal("a replica has two active jobs")
	}
	r.finish(r.now, 1)
	r.expectWait("the second job", r.await(1), 0, time.Second)
}

func TestDemandIncludesASnapshotBeyondItsIndex(t *testing.T) {
	r := newRig(t, nil)
	r.note(r.now, 1, 100, false)
	if r.demand(1, 50) == nil {
		t.Error("the state that the snapshot has replaced may have the purged value")
	}
}

func TestWaitForTheBudgetIsNotOverdue(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: 2 * gib})
	expect := func(after time.Duration, diskFull bool, cause Cause, readers int) {
		t.Helper()
		r.poll(after)
		if st := r.status(r.now, diskFull); st.Overdue != cause || len(st.Readers) != readers || st.Pending < 23*time.Hour {
			t.Errorf("%+v, want the cause %q and %d readers", st, cause, readers)
		}
	}
	r.sweep(1)
	r.purge(1)
	expect(23*time.Hour, true, "", 0)
	r.await(1)
	r.active[1].blocked = &storage.PinnedError{Engine: "g1-r1", Reader: "a watcher"}
	expect(time.Minute, false, "", 0)
	expect(time.Minute, false, "", 1)
	expect(time.Hour, false, Reader, 1)
	r.restart(r.takeRecord())
	expect(time.Minute, false, "", 0)
	r.active[1].blocked = storage.ErrSweepSpace
	expect(time.Minute, false, DiskFull, 0)
}

func TestInterruptedSweepResumesWithoutTheBudget(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: 10 * gib})
	r.purge(1)
	r.await(1)
	r.wrote(1, gib, []byte("here"))
	r.purge(1)
	r.restart(r.takeRecord())
	r.expectWait("the interrupted sweep", r.await(1), delay, delay)
	if j := r.active[1]; string(j.resume) != "here" || j.credit != 9*gib-saveBytes || !j.restored {
		t.Errorf("%+v", j)
	}
	r.finish(r.now, 1)
	r.expectWait("the later purge", r.await(1), day-time.Minute, day)
}

func TestClockThatWentBackDelaysNoSweepBeyondADay(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: 10 * gib})
	r.sweep(1)
	saved := r.takeRecord()
	r.now = r.now.Add(-30 * day)
	r.restart(saved)
	r.expectWait("the second sweep", r.sweep(1), day, day)
}

// A rollback keeps the unfinished sweeps, and so does the upgrade.
func TestRecordIsThatOfTheLastRelease(t *testing.T) {
	r := newRig(t, nil)
	var old record
	if err := json.Unmarshal([]byte(`{"purged":[3,4],"logs":{"0":0,"3":7,"5":9}}`), &old); err != nil {
		t.Fatal(err)
	}
	r.restart(old)
	started := r.poll(delay)
	if len(started) != 4 || !started[1].purged || started[1].last != 0 || started[3].last != 9 || r.inDebt() {
		t.Fatalf("%+v", started)
	}
	r.purge(6)
	if saved := r.takeRecord(); !slices.Equal(saved.Purged, []wal.GroupID{3, 4, 6}) || len(saved.Logs) != 2 || saved.Logs[5] != 9 {
		t.Errorf("%+v", saved)
	}
}

func TestSweepStartsWithinADayDespiteLastingDebt(t *testing.T) {
	r := newRig(t, map[wal.GroupID]int64{1: mib})
	r.charge(100 * gib)
	r.purge(1)
	for began := r.now; len(r.poll(time.Minute)) == 0; r.charge(100 * gib) {
		if r.now.Sub(began) >= day {
			t.Fatal("the sweep has not started after a day")
		}
	}
}
