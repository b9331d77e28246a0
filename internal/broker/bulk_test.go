package broker

import (
	"fmt"
	"testing"
)

func TestBulkNotifiesWatchesOfManyWildcardsOnce(t *testing.T) {
	a := New().Account("A")
	const n = 10 * bulkWildcardsMax
	interested := 0
	for i := range n {
		a.WatchInterest(fmt.Sprint("d.x.", i), "", func(has bool) { interested += map[bool]int{true: 1, false: -1}[has] })
	}
	expect := func(when string, want int) {
		t.Helper()
		if interested != want {
			t.Fatalf("%s: %d watches have interest, want %d", when, interested, want)
		}
	}
	var subs []*Sub
	bulk := a.Bulk()
	for i := range n {
		subs = append(subs, bulk.SubscribeTraced(fmt.Sprint("d.*.", i), false, func(*Msg) {}))
	}
	expect("before End", bulkWildcardsMax)
	bulk.End()
	expect("after subscribing", n)

	bulk = a.Bulk()
	for _, s := range subs {
		bulk.Close(s)
	}
	bulk.End()
	expect("after closing", 0)
}
