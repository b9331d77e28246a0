package lock

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv"
)

// Leader is the holder of a lock. The zero value means that there is none.
type Leader struct {
	Value string
	Token uint64
}

// Observe calls fn with the current leader and with every change, until ctx is done or fn fails.
func Observe(ctx context.Context, js natskv.API, bucket, key string, notify func(string), fn func(Leader) error) error {
	s, err := open(ctx, js, bucket, key, time.Time{}, notify)
	if err != nil {
		return err
	}
	defer s.stop()
	closed := js.Conn().StatusChanged(nats.CLOSED)
	defer js.Conn().RemoveStatusListener(closed)
	var shown *Leader
	for {
		var leader Leader
		var expires <-chan time.Time
		c, left := claimOf(s.value.Entry), time.Until(s.expiry())
		if s.currentGuard().ID != c.id { // The two keys have separate watches, so the value may arrive before its guard.
			left = time.Until(s.value.since.Add(c.ttl))
		}
		switch {
		case s.plain():
			leader = Leader{string(s.value.Value), s.value.Revision}
		case c.id != "" && left > 0:
			leader, expires = Leader{string(s.value.Value), c.token}, time.After(left)
		}
		if shown == nil || leader != *shown {
			shown = &leader
			if err := fn(leader); err != nil {
				return err
			}
		}
		if s.interrupted {
			expires = time.After(retryPause)
		}
		select {
		case e := <-s.changes:
			s.see(e)
		case <-expires:
		case err := <-s.denied:
			return err
		case <-closed:
			return nats.ErrConnectionClosed
		case <-ctx.Done():
			return ctx.Err()
		}
		if s.interrupted {
			_ = s.refresh(ctx) // A failure leaves interrupted set, so it is retried.
		}
	}
}
