package tenant

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// Whatever the others take, an account that holds nothing gets its minimum, and the total stays bounded.
func TestShareProperties(t *testing.T) {
	const limit, minimum, accounts = 100, 3, 12
	for seed := range uint64(50) {
		random, p := rand.New(rand.NewPCG(seed, 0)), &pool{limit: limit, minimum: minimum}
		quiet, shares := Share{pool: p}, slices.Repeat([]Share{{pool: p}}, accounts)
		if !quiet.Fits(limit) || quiet.Fits(limit+1) {
			t.Fatal("an account that is alone does not get exactly the limit")
		}
		for range 1000 {
			s := &shares[random.IntN(accounts)]
			if random.IntN(10) == 0 {
				s.Add(-s.Held())
			} else {
				s.Take(1 + random.Int64N(20))
			}
			if !quiet.Fits(minimum) || s.Held() > limit || p.total > 2*limit+accounts*minimum {
				t.Fatalf("seed %d: accounts hold %v", seed, shares)
			}
		}
	}
}

func TestJobsOfOneAccountDoNotDelayAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, release := NewRegistry(nil), make(chan struct{})
		defer j.Close()
		defer close(release)
		noisy := j.Get("noisy")
		for _, q := range []*Queue{&noisy.Gets, &noisy.Requests, &noisy.Scans} {
			queued := 0
			for queued <= 200 && q.Do(1<<20, func(*broker.Batch) { <-release }) {
				queued++
			}
			if queued > 200 {
				t.Error("a queue holds more than 200 MiB of requests")
			}
		}
		ran := make(chan struct{})
		if !j.Get("quiet").Scans.Do(1, func(*broker.Batch) { close(ran) }) {
			t.Fatal("the quiet account's job was refused")
		}
		select {
		case <-ran:
		case <-time.After(time.Millisecond):
			t.Error("the quiet account's job waits")
		}
	})
}
