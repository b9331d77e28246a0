package tenant

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/budget"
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

// The bubble fails the test if a worker outlives its account, because the registry is never closed.
func TestReleaseEndsEverythingOfAnAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, released, jobs := NewRegistry(nil), 0, 0
		slot := Slot[*int]{New: func(*Account) *int { return new(int) }, Release: func(*int) { released++ }}
		a, streamStopped := r.Acquire("A")
		value := slot.Of(a)
		run := func() {
			a.Gets.Do(1, func(*broker.Batch) { jobs++ })
			synctest.Wait()
		}
		run()
		r.Release(a)
		streamStopped()
		a.Backups.Take(1)
		r.Release(a)
		if released != 0 || r.Get("A") != a || slot.Of(a) != value {
			t.Fatal("an account with a stream or a backup was released")
		}
		a.Backups.Add(-1)
		r.Release(a)
		r.Release(a)
		if released != 1 || len(r.All()) != 0 {
			t.Errorf("its value was released %d times, and %d accounts remain", released, len(r.All()))
		}
		run()
		if jobs != 2 {
			t.Error("the job of a caller that still held the account was dropped")
		}
		if slot.Of(r.Get("A")) == value {
			t.Error("a new account of the same name got the old value")
		}
	})
}

func TestJobCountsAsTheRequestsThatItAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, release := NewRegistry(nil), make(chan struct{})
		defer j.Close()
		q, block := &j.Get("a").Gets, func(*broker.Batch) { <-release }
		for range q.limit {
			q.Do(0, block)
		}
		synctest.Wait()
		if !q.DoMany(jobsMax-1, 0, block) || q.DoMany(2, 0, block) || !q.Do(0, block) || q.Do(0, block) {
			t.Errorf("the queue holds %d requests, want %d", q.Len(), jobsMax)
		}
		close(release)
		synctest.Wait()
		if q.Len() != 0 {
			t.Errorf("%d requests are left", q.Len())
		}
	})
}

func TestQueuesOfAllAccountsShareTheirMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, size = 4 << 20, 100 << 10
		r, release := NewRegistry(nil), make(chan struct{})
		defer r.Close()
		r.SetBudget(r.Budget, budget.NewCounter(limit))
		block := func(*broker.Batch) { <-release }
		for _, account := range []string{"a", "b"} {
			q := &r.Get(account).Requests
			for range q.limit {
				q.Do(0, block)
			}
			synctest.Wait()
			for range 2 * limit / size {
				q.Do(size, block)
			}
			if free := r.Requests.Free(); q.Len() == 0 || free < 0 {
				t.Errorf("account %s has queued %d jobs, and %d bytes are free", account, q.Len(), free)
			}
		}
		close(release)
		synctest.Wait()
		if free := r.Requests.Free(); free != limit {
			t.Errorf("%d bytes are still counted", limit-free)
		}
	})
}

func TestFewJobsBypassAQueueAtATime(t *testing.T) {
	r := NewRegistry(nil)
	defer r.Close()
	q := &r.Get("a").Gets
	for i := range bypassesPerWorker * q.limit {
		if !q.Bypass() {
			t.Fatalf("job %d must wait", i)
		}
	}
	if q.Bypass() {
		t.Error("a job beyond the limit bypasses the queue")
	}
	q.EndBypass()
	if !q.Bypass() {
		t.Error("the place of a finished job is not free")
	}
}
