package replica

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"
)

// TickInterval is how long a tick lasts in production.
const TickInterval = 100 * time.Millisecond

// missedTicksMax bounds how many ticks are made up for after a stall. A machine that slept must
// not wake into an election storm.
const missedTicksMax = 3

// lateAfter is how long the news of a commit waits for entries to travel with.
const lateAfter = time.Millisecond

// Run drives the shard until ctx is done, then closes its replicas. Only its goroutine writes their logs and
// applies commands.
func (s *Shard) Run(ctx context.Context) {
	ticker := time.NewTicker(TickInterval)
	defer ticker.Stop()
	late := time.NewTimer(lateAfter)
	defer late.Stop()
	defer s.closeAll()
	if runtime.GOMAXPROCS(0) == 1 { // Else another processor runs the writer.
		s.yield = runtime.Gosched
	}
	began := time.Now()
	s.clock = func() time.Duration { return time.Since(began) }
	last := began
	var armed atomic.Bool
	s.AllowInline(func() {
		if !armed.Swap(true) {
			late.Reset(lateAfter)
		}
	})
	for {
		s.writeQueued()
		tick := false
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			tick = true
		case <-late.C:
			armed.Store(false)
			s.SendLate()
			continue
		case <-s.inbox.wake:
		}
		if !tick {
			if s.crowded() {
				// Go runs a goroutine that was just woken before those that were ready already. These are mostly
				// connections, whose requests can share this round.
				runtime.Gosched()
			}
			s.Turn(false)
			continue
		}
		now := time.Now()
		s.Advance(now.Sub(last))
		last = now
	}
}

// Advance runs the turn of a tick that comes elapsed after the previous one. If the shard has missed ticks, it makes up
// for some. Messages may then be waiting unread, or the other servers may be starved too, so the silence up to now is no
// sign of a vanished leader. Only the shard's driver may call it.
func (s *Shard) Advance(elapsed time.Duration) {
	ticks := max(1, min(uint64(elapsed/TickInterval), missedTicksMax))
	for range ticks {
		if ticks > 1 {
			s.stalled = s.ticks.Load()
		}
		s.Turn(true)
	}
}
