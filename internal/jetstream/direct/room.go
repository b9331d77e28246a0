package direct

import (
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
)

// seriesWaitMax bounds the time that a series of replies waits for memory, because it holds a frozen view meanwhile.
const seriesWaitMax = 5 * time.Minute

// admit reports whether the get may reply with a value. Otherwise another goroutine owns the get, and repeats or refuses
// it later.
func (g *get) admit(value []byte) bool {
	account := g.d.opts.Account
	if g.claim.Admit(account, g.reply, value) {
		return true
	}
	g.unhold() // A slow client must not pause the bucket's other readers.
	g.endClaim()
	g.out, g.inBurst, g.retry, g.leaseAsked = nil, false, false, false
	request := broker.Request{
		From: g.client, Reply: g.reply, Bytes: len(g.asked.Subject) + len(g.reply) + len(g.asked.Header) + len(g.asked.Data),
		Retry: g.resume, Refuse: g.refuseBusy,
	}
	if !g.claim.Defer(account, request) {
		g.refuseBusy()
	}
	return false
}

func (g *get) resume(done func()) {
	g.resumed = done
	g.enqueue()
}

func (g *get) endClaim() {
	g.claim.Release()
	if g.resumed != nil {
		g.resumed()
		g.resumed = nil
	}
}

func (g *get) refuseBusy() {
	g.done(opstats.Unavailable)
	g.status(statusBusy)
	g.release()
}

// awaitRoom waits until the series' declined message would be admitted, and reports whether to continue. If not, it has
// ended the series with an error.
func (s *sequence) awaitRoom() bool {
	s.out.Flush()
	account, began := s.d.opts.Account, time.Now()
	for !s.claim.Renew(account, s.reply) {
		pause := broker.ClaimPoll(time.Since(began))
		s.waited += pause
		if s.waited > seriesWaitMax || !s.d.opts.Tenant.Scans.Pause(pause) {
			s.failed = true
			s.status(statusBusy)
			return false
		}
	}
	s.failed = !account.Interest(s.reply, "")
	return !s.failed
}
