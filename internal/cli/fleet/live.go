package fleet

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// LeaseTTL is how long the report of a dead process still counts. A failover of the bucket restarts it.
	LeaseTTL = 15 * time.Second

	renewInterval = LeaseTTL / 3
	refusalPause  = time.Minute // before a host asks again for a lease that was refused
)

// liveReport is the leased key of one process. It belongs to one goroutine.
type liveReport struct {
	slot
	lease string // "" if there is none

	// Renewals start after the first write with a lease, so one that finds no key proves a delete.
	lost         chan struct{} // closed when they have ended; nil while there are none
	stopRenewals context.CancelFunc

	refusal error // why the server does not accept the report; nil if it does, or has not been asked
	refused time.Time
}

func newLiveReport(permanentKey string) liveReport {
	return liveReport{slot: slot{key: fmt.Sprintf("%s-%012x", permanentKey, rand.Uint64()>>16)}}
}

// store writes the report, unless it is current. It records a refusal, and returns only errors that a retry may remove.
func (l *liveReport) store(ctx context.Context, b *natskv.Bucket, rep report) error {
	value := rep.encode()
	if bytes.Equal(value, l.value) || l.refusal != nil && time.Since(l.refused) < refusalPause {
		return nil
	}
	err := l.grant(ctx, b)
	if err == nil {
		err = l.write(ctx, b, value, nats.Header{api.HeaderLease: {l.lease}})
	}
	switch {
	case err == nil:
		l.refusal = nil
		l.startRenewals(ctx, b)
	case natskv.LeaseEnded(err):
		l.abandon()
	case natskv.Permanent(err):
		l.abandon()
		l.refusal, l.refused, err = err, time.Now(), nil
	}
	return err
}

// grant gets a lease, unless there is one. It also renews it, because subject permissions may allow only the grant.
func (l *liveReport) grant(ctx context.Context, b *natskv.Bucket) error {
	if l.lease != "" {
		return nil
	}
	lease, err := b.API().GrantLease(ctx, b.Name, LeaseTTL)
	if err == nil {
		_, err = b.API().RenewLease(ctx, b.Name, lease.ID)
	}
	if err == nil {
		l.lease = lease.ID
	}
	return err
}

func (l *liveReport) startRenewals(ctx context.Context, b *natskv.Bucket) {
	if l.lost != nil {
		return
	}
	ctx, l.stopRenewals = context.WithCancel(ctx)
	l.lost = make(chan struct{})
	go func(lease string, lost chan<- struct{}) { // A write with a long timeout must not delay the renewals.
		defer close(lost)
		renew(ctx, b.API(), b.Name, lease)
	}(l.lease, l.lost)
}

// renew keeps a lease through outages. It returns when ctx is done, a renewal is refused, or the lease has no key.
func renew(ctx context.Context, js natskv.API, bucket, id string) {
	attempts := js.Attempts(LeaseTTL)
	for pause := renewInterval; loop.Sleep(ctx, pause); {
		pause = retryPauseMin
		if !js.Conn().IsConnected() {
			continue
		}
		var lease api.LeaseInfo
		err := attempts.Do(ctx, func(ctx context.Context) (err error) {
			lease, err = js.With(attempts).RenewLease(ctx, bucket, id)
			return err
		})
		switch {
		case natskv.Permanent(err), err == nil && lease.Keys == 0:
			return
		case err == nil:
			pause = renewInterval
		}
	}
}

// abandon lets the lease expire. The next store writes the key with a new one.
func (l *liveReport) abandon() {
	if l.lost != nil {
		l.stopRenewals()
		<-l.lost
	}
	l.lease, l.lost, l.value = "", nil, nil
}

// end deletes the report, so that a stopped export is offline immediately.
func (l *liveReport) end(ctx context.Context, js natskv.API, bucket string) {
	lease := l.lease
	l.abandon()
	if lease != "" && js.Conn().IsConnected() {
		_, _ = js.RevokeLease(ctx, bucket, lease, "") // If this fails, the lease expires.
	}
}
