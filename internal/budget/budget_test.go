package budget

import (
	"math"
	"reflect"
	"testing"
)

// fields returns the shares that Sum must count.
func fields(s Shares) map[string]int64 {
	all, v := map[string]int64{}, reflect.ValueOf(s)
	for i := range v.NumField() {
		all[v.Type().Field(i).Name] = v.Field(i).Int()
	}
	for _, name := range []string{"Limit", "RestoredConsumers", "PackedListings"} {
		delete(all, name)
	}
	return all
}

func TestSharesFitTheLimit(t *testing.T) {
	const container = 128 << 20 / 100 * 85
	unlimited, smaller := Divide(0), Divide(container)
	for limit := int64(container); limit < 1<<40; limit += limit / 7 {
		s, sum := Divide(limit), int64(0)
		for name, bytes := range fields(s) {
			sum += bytes
			if bytes < fields(smaller)[name] || bytes > fields(unlimited)[name] {
				t.Errorf("limit %d: %s has %d bytes, which is not between its shares of a smaller limit and of none", limit, name, bytes)
			}
		}
		if sum != s.Sum() || sum > limit/100*97 {
			t.Errorf("limit %d: the shares add up to %d, and Sum returns %d", limit, sum, s.Sum())
		}
		if 4*s.MemTable() > s.Pebble || 2*s.Backlogs() > s.Output || s.Writes < 16<<20 {
			t.Errorf("limit %d: %+v", limit, s)
		}
		smaller = s
	}
}

func TestSharesWithoutLimit(t *testing.T) {
	s := Divide(math.MaxInt64)
	if s != Divide(0) || s != (Shares{}).OrUnlimited() || s.Limit != 0 {
		t.Errorf("the ways to say that there is no limit differ: %+v", s)
	}
	if got := s.Sum() >> 20; got != 8432 {
		t.Errorf("the shares add up to %d MiB, which docs/dev/limits.md must state", got)
	}
}

func TestCounterLeavesRoomForOthers(t *testing.T) {
	const limit, item = 8 << 20, 1 << 10
	c := NewCounter(limit)
	fill := func() (held int64) {
		for ; c.Fits(held, item); held += item {
			c.Add(item)
		}
		return held
	}
	if !c.Fits(0, 2*limit) {
		t.Error("a first item that exceeds the share was refused")
	}
	if first, second := fill(), fill(); first < limit/4*3 || second < limit/20 || c.Free() < 0 {
		t.Errorf("two holders took %d and %d bytes", first, second)
	}
	c.Add(limit)
	if held := fill(); held != holderMin || c.Fits(0, limit) {
		t.Errorf("a holder took %d bytes of a share that is used up", held)
	}
}
