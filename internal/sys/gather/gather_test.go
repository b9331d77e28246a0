package gather

import "testing"

func TestWaitsBackOffAndRecover(t *testing.T) {
	var p Policy
	waits := func(batches int, payOff bool) (n int) {
		for range batches {
			p.Begin(8)
			if p.Want > 0 {
				n++
			}
			p.End(payOff)
		}
		return n
	}
	if n := waits(100*pauseMax, false); n < 90 || n > 110 {
		t.Errorf("%d failing waits, want about one in %d batches", n, pauseMax)
	}
	if n := waits(2*pauseMax, true); n < pauseMax {
		t.Errorf("only %d waits after they began to pay off", n)
	}
}
