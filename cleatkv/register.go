package cleatkv

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

var (
	errClosed     = errors.New("cleatkv: closed")
	errTakenOver  = &natskv.Kind{Class: natskv.ClassConflict, Text: "the key belongs to another lease or session"}
	errLeaseEnded = &natskv.Kind{Class: natskv.ClassUnavailable, Text: "the lease ended before the key was written"}
)

// Registration is a key that exists while its process runs.
type Registration struct {
	err   atomic.Pointer[error]
	close func() error
}

// Register writes a key that is deleted on [Registration.Close], or one [TTL] after the process dies. If the key is
// lost, deleted or overwritten meanwhile, it is written again.
//
// The latest registration of a key wins, so a restarted process replaces its predecessor at once. The earlier one
// waits until the key is free.
func (b *Bucket) Register(ctx context.Context, key string, value []byte, options ...HoldOption) (*Registration, error) {
	action, ttl := "register "+key, settingsOf(options).ttl
	if err := cmp.Or(checkKey(key), checkTTL(ttl)); err != nil {
		return nil, failed(action, err)
	}
	m := &member{Bucket: *b, key: key, value: bytes.Clone(value), ttl: (ttl + time.Second - 1).Truncate(time.Second)}
	if err := b.persist(ctx, func() error { return m.write(ctx, nil) }); err != nil {
		return nil, failed(action, err) // The lease expires, and with it a write whose reply was lost.
	}
	r := new(Registration)
	r.err.Store(new(error))
	stop := background(ctx, func(ctx context.Context) {
		m.keep(ctx, func(err error) { r.err.Store(new(failed(action, err))) })
	})
	r.close = sync.OnceValue(func() error {
		stop()
		r.err.Store(&errClosed)
		if m.lease == "" {
			return nil
		}
		return b.revoke(m.lease, m.ttl)
	})
	return r, nil
}

// Err returns nil if the last renewal confirmed the key, and otherwise the reason why it may be missing.
func (r *Registration) Err() error { return *r.err.Load() }

// Close deletes the key, unless another writer has taken it over.
func (r *Registration) Close() error { return r.close() }

// member maintains the key of a Registration. It belongs to one goroutine at a time.
type member struct {
	Bucket
	key   string
	value []byte
	ttl   time.Duration
	lease string // "" if there is none
}

func (m *member) keep(ctx context.Context, report func(error)) {
	attempts := m.api.Attempts(m.ttl)
	m.api, m.core = m.api.With(attempts), m.core.With(attempts)
	for pause := m.ttl / renewalsPerTTL; loop.Sleep(ctx, pause); {
		if m.api.Conn().IsClosed() {
			report(nats.ErrConnectionClosed)
			return
		}
		sent := time.Now()
		err := attempts.Do(ctx, m.renew)
		report(err)
		pause = m.ttl/renewalsPerTTL - time.Since(sent)
		if natskv.Temporary(err) {
			pause = min(pause, time.Second/2)
		}
	}
}

// renew renews the lease, and writes the key again if it is no longer attached.
func (m *member) renew(ctx context.Context) error {
	if m.lease != "" {
		if info, err := m.api.RenewLease(ctx, m.core.Name, m.lease); natskv.LeaseEnded(err) {
			m.lease = ""
		} else if err != nil || info.Keys > 0 {
			return err
		}
	}
	switch e, err := m.core.Last(ctx, m.key); {
	case natskv.Denied(err): // A service may have only the permission to write.
		return m.write(ctx, nil)
	case err != nil:
		return err
	case e.Exists() && e.Header.Get(api.HeaderLease)+e.Header.Get(api.HeaderSession) != "":
		return errTakenOver
	default:
		return m.write(ctx, &e.Revision)
	}
}

func (m *member) write(ctx context.Context, expected *uint64) error {
	if m.lease == "" {
		info, err := m.grant(ctx, m.ttl)
		if err != nil {
			return err
		}
		m.lease = info.ID
	}
	_, err := m.core.Write(ctx, &natskv.Entry{Key: m.key, Value: m.value, Header: nats.Header{api.HeaderLease: {m.lease}}}, expected)
	if natskv.LeaseEnded(err) {
		m.lease = ""
		return errLeaseEnded
	}
	return err
}
