package jetstream

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// Whatever the others take, an account that holds nothing gets its minimum, and the total stays bounded.
func TestSharedPoolProperties(t *testing.T) {
	const limit, minimum, accounts = 100, 3, 12
	for seed := range uint64(50) {
		random, p, held := rand.New(rand.NewPCG(seed, 0)), sharedPool{limit: limit, minimum: minimum}, map[string]int64{}
		if !p.fits("alone", limit) || p.fits("alone", limit+1) {
			t.Fatal("an account that is alone does not get exactly the limit")
		}
		for range 1000 {
			account, n := fmt.Sprint(random.IntN(accounts)), 1+random.Int64N(20)
			if random.IntN(10) == 0 {
				p.add(account, -held[account])
				held[account] = 0
			} else if p.take(account, n) {
				held[account] += n
			}
			if !p.fits("quiet", minimum) || held[account] > limit || p.total > 2*limit+accounts*minimum {
				t.Fatalf("seed %d: accounts hold %v", seed, held)
			}
		}
	}
}

func TestJobsOfOneAccountDoNotDelayAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, b, release := newJobs(nil), broker.New(), make(chan struct{})
		defer j.close()
		defer close(release)
		noisy := j.of(b.Account("noisy"))
		for _, q := range []*jobQueue{&noisy.gets, &noisy.requests, &noisy.scans} {
			queued := 0
			for queued <= 200 && q.do(1<<20, func(*broker.Batch) { <-release }) {
				queued++
			}
			if queued > 200 {
				t.Error("a queue holds more than 200 MiB of requests")
			}
		}
		ran := make(chan struct{})
		if !j.of(b.Account("quiet")).scans.do(1, func(*broker.Batch) { close(ran) }) {
			t.Fatal("the quiet account's job was refused")
		}
		select {
		case <-ran:
		case <-time.After(time.Millisecond):
			t.Error("the quiet account's job waits")
		}
	})
}

func (p *sharedPool) inUse() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.total
}
