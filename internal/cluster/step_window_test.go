package cluster

import (
	"testing"
	"time"
)

// The model is a link in front of one CPU. The first step is misleadingly cheap or expensive.
func TestStepWindowHidesTheRoundTripWithABoundedDelay(t *testing.T) {
	const ms = time.Millisecond
	for _, roundTrip := range []time.Duration{0, ms, 30 * ms, 200 * ms} {
		for _, cost := range []time.Duration{ms, 5 * ms, 20 * ms, 300 * ms} {
			for _, first := range []time.Duration{0, cost, time.Second} {
				w := newStepWindow(roundTrip, 1, roundTrip+first)
				for range 2 * stepsInFlightMax {
					w.observe(w.size, max(roundTrip+cost, time.Duration(w.size)*cost))
				}
				queued := time.Duration(w.size) * cost
				least := 1
				if roundTrip > ms {
					least = 4
				}
				if w.size < least || w.size > least && queued > roundTrip+w.delay()+cost || queued < roundTrip && w.size < stepsInFlightMax {
					t.Errorf("round trip %s, steps of %s after one of %s: %d in flight", roundTrip, cost, first, w.size)
				}
			}
		}
	}
}
