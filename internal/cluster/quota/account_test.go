package quota

import "testing"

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
