package quota

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestAccountCountsReplicasAndWritesInFlight(t *testing.T) {
	a := NewAccount(func() {})
	a.SetLimits(Tiers{AnyReplicas: {Memory: -1, File: 1000}})
	charge, ok := a.Charge(Write{Replicas: 3, Bytes: 300})
	a.BeginCount()(nil) // It misses the write, which is not applied yet.
	if !ok || a.Fits(Write{Replicas: 1, Bytes: 101}) || !a.Fits(Write{Replicas: 1, Bytes: 100}) {
		t.Fatal("900 bytes should be reserved")
	}
	report := a.BeginCount()
	charge.Settle(200)
	report(nil) // This one began before the write completed.
	if a.Fits(Write{Replicas: 1, Bytes: 401}) || !a.Fits(Write{Replicas: 1, Bytes: 400}) {
		t.Fatal("600 bytes should be used")
	}
	a.BeginCount()(Tiers{AnyReplicas: {File: 100}})
	if !a.Fits(Write{Replicas: 1, Bytes: 900}) {
		t.Fatal("the count should replace the estimate")
	}
}

func TestTierLimitsOneCopy(t *testing.T) {
	a := NewAccount(func() {})
	a.SetLimits(Tiers{3: {File: 1000}})
	if !a.Fits(Write{Replicas: 3, Bytes: 1000}) || a.Fits(Write{Replicas: 3, Bytes: 1001}) || a.Fits(Write{Replicas: 1, Bytes: 1}) {
		t.Error("tier R3 should take 1000 bytes, and R1 none")
	}
}

func TestChangeOfReplicasNeedsRoom(t *testing.T) {
	plain, tiered := Tiers{AnyReplicas: {File: 1000}}, Tiers{1: {File: 1000}, 3: {File: 500}}
	for _, c := range []struct {
		limits, held Tiers
		bytes        int64
		from, to     int
		fits         bool
	}{
		{plain, Tiers{AnyReplicas: {File: 400}}, 300, 1, 3, true},
		{plain, Tiers{AnyReplicas: {File: 401}}, 300, 1, 3, false},
		{plain, nil, 400, 1, 3, false},
		{plain, Tiers{AnyReplicas: {File: 6000}}, 2000, 3, 1, true},
		{plain, Tiers{AnyReplicas: {File: 6000}}, 0, 1, 3, true},
		{tiered, Tiers{1: {File: 900}, 3: {File: 100}}, 400, 1, 3, true},
		{tiered, Tiers{1: {File: 900}, 3: {File: 101}}, 400, 1, 3, false},
		{tiered, Tiers{1: {File: 900}, 3: {File: 400}}, 400, 3, 1, false},
	} {
		a := NewAccount(func() {})
		a.SetLimits(c.limits)
		a.BeginCount()(c.held)
		if fits := a.FitsReplicas(api.FileStorage, c.bytes, c.from, c.to); fits != c.fits {
			t.Errorf("%+v: got %v", c, fits)
		}
	}
}

func TestCountsComeEarlyNearTheLimit(t *testing.T) {
	woken := false
	a := NewAccount(func() { woken = true })
	a.SetLimits(Tiers{AnyReplicas: {File: 10_000}})
	for held, want := range map[int64]bool{0: false, 9500: true} {
		a.BeginCount()(Tiers{AnyReplicas: {File: held}})
		woken = false
		charge, _ := a.Charge(Write{Bytes: 100})
		charge.Settle(100)
		if woken != want {
			t.Errorf("with %d bytes held, early count: %v", held, woken)
		}
	}
}
