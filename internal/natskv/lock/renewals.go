package lock

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	// renewalIntervalMax bounds how late a ticket with a long TTL learns of a change that no poll has reported.
	renewalIntervalMax = 2 * time.Second

	// watchedMax is how many holders on one connection poll for a takeover. Each poll is a request that stays open.
	watchedMax = 16
)

// renewals renews the tickets of one connection. When a ticket is due, it takes the others of its bucket along, so from
// then on they are due together.
type renewals struct {
	mu      sync.Mutex
	tickets map[*ticket]*schedule
	watched atomic.Int32
}

type schedule struct {
	route route
	timer *time.Timer
	due   time.Time // zero while a renewal is in flight
}

// route is what the tickets of one request have in common.
type route struct {
	prefix, bucket string
	movable        bool
}

func (t *ticket) renewals() *renewals { return natskv.Shared[renewals](t.js.Conn()) }

func (t *ticket) interval() time.Duration { return min(t.TTL/renewalsPerTTL, renewalIntervalMax) }

// add renews a ticket until remove is called.
func (r *renewals) add(t *ticket, renewed time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tickets == nil {
		r.tickets = make(map[*ticket]*schedule)
	}
	s := &schedule{route: route{t.js.Prefix(), t.Bucket, t.js.Movable()}, due: renewed.Add(t.interval())}
	s.timer = time.AfterFunc(time.Until(s.due), func() {
		for _, batch := range r.collect(t, int(t.js.Conn().MaxPayload())) {
			go r.renew(batch)
		}
	})
	r.tickets[t] = s
}

func (r *renewals) remove(t *ticket) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.tickets[t]; s != nil {
		s.timer.Stop()
		delete(r.tickets, t)
	}
}

// watch calls poll, unless too many holders are polling already.
func (r *renewals) watch(poll func()) {
	defer r.watched.Add(-1)
	if r.watched.Add(1) <= watchedMax {
		poll()
	}
}

// collect returns the tickets that would be due before first is due again, in batches that fit one request and its reply.
func (r *renewals) collect(first *ticket, payloadMax int) (batches [][]*ticket) {
	const ticketBytes = 160 // bounds a status in the reply, and a contender in the request without its key
	r.mu.Lock()
	defer r.mu.Unlock()
	own, now := r.tickets[first], time.Now()
	if own == nil || own.due.IsZero() || own.due.After(now) {
		return nil
	}
	room := 0
	for t, s := range r.tickets { // order: the tickets are independent
		if s.route != own.route || s.due.IsZero() || s.due.Sub(now) > first.interval() {
			continue
		}
		s.timer.Stop()
		s.due = time.Time{}
		size := ticketBytes + len(t.Key)
		if room < size || len(batches[len(batches)-1]) == api.LockRenewalsMax {
			batches, room = append(batches, nil), payloadMax
		}
		batches[len(batches)-1], room = append(batches[len(batches)-1], t), room-size
	}
	return batches
}

// renew retries until a batch is renewed, or all its tickets are removed.
func (r *renewals) renew(batch []*ticket) {
	ctx := context.Background()
	var shortest *ticket
	var attempts *natskv.Attempts
	var backoff natskv.Backoff
	for ; len(batch) > 0; batch = r.remaining(batch) {
		if t := slices.MinFunc(batch, func(a, b *ticket) int { return cmp.Compare(a.TTL, b.TTL) }); shortest == nil || t.TTL != shortest.TTL {
			shortest, attempts, backoff.Max = t, t.js.Attempts(t.TTL), t.interval()/8
		}
		contenders := make([]api.LockContender, len(batch))
		for i, t := range batch {
			contenders[i] = api.LockContender{Key: t.Key, ID: t.id}
		}
		var reply api.LockRenewResponse
		sent := time.Now()
		err := attempts.Do(ctx, func(ctx context.Context) (err error) {
			reply, err = shortest.js.With(attempts).RenewLocks(ctx, shortest.Bucket, contenders)
			return err
		})
		if err == nil {
			for i, t := range batch {
				t.update(reply.Locks[i], reply.Epoch, sent)
			}
			r.reschedule(batch, sent)
			return
		}
		for _, t := range batch {
			t.fail(err)
		}
		if shortest.js.Conn().IsClosed() {
			return
		}
		backoff.Sleep(ctx)
	}
}

// remaining returns the tickets that have not been removed.
func (r *renewals) remaining(batch []*ticket) []*ticket {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(batch, func(t *ticket) bool { return r.tickets[t] == nil })
}

func (r *renewals) reschedule(batch []*ticket, renewed time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range batch {
		if s := r.tickets[t]; s != nil {
			s.due = renewed.Add(t.interval())
			s.timer.Reset(time.Until(s.due))
		}
	}
}
