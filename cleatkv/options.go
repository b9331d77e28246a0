package cleatkv

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

const defaultTTL = 10 * time.Second

// OpenOption is an option of [Open]: [SwitchServers].
type OpenOption interface {
	option
	forOpen()
}

// HoldOption is an option of a lock, an election or a registration: [TTL].
type HoldOption interface {
	option
	forHold()
}

// PutOption is an option of a write in a transaction: [TTL] or [Lease.Attach].
type PutOption interface {
	option
	forPut()
}

// IncrementOption is an option of [Bucket.Increment]: [TTL], [KeepExpiry] or [MustExist].
type IncrementOption interface {
	option
	forIncrement()
}

// TouchOption is an option of [Bucket.Touch]: [TTL].
type TouchOption interface {
	option
	forTouch()
}

// UpdateOption is an option of [Bucket.Update]: [Lock.Fence] or [Message].
type UpdateOption interface {
	option
	forUpdate()
}

// TTL is how long a written key lives, or how long a lock or a registration outlives its last renewal (10 s by
// default). It is at least one second. A TTL on a key needs a bucket with a LimitMarkerTTL. If the bucket has a
// retention window and no TTL of its own, the first such write sets that to one second.
type TTL time.Duration

func (t TTL) apply(s *settings) { s.ttl, s.hasTTL = time.Duration(t), true }
func (TTL) forHold()            {}
func (TTL) forPut()             {}
func (TTL) forIncrement()       {}
func (TTL) forTouch()           {}

// SwitchServers lets the bucket reconnect the connection when its server answers pings but cannot reach the cluster.
// Without it, the server closes the connection after about five seconds, which a lock with the default TTL may not
// survive. A reconnect fails the application's pending requests, and its core NATS subscriptions can miss messages.
func SwitchServers() OpenOption { return optionFunc(func(s *settings) { s.movable = true }) }

// Message is stored with each write of a transaction. The history of an audited bucket shows it as the reason.
// A blank text is omitted, and invalid UTF-8 is replaced by U+FFFD.
func Message(text string) UpdateOption { return optionFunc(func(s *settings) { s.message = text }) }

// KeepExpiry makes an increment keep the deadline of an existing key, so that a [TTL] applies only if it creates the key.
// A key without a deadline stays without one. Before cleat 0.14, the increment fails with [ErrUnsupported].
func KeepExpiry() IncrementOption {
	return optionFunc(func(s *settings) { s.increment.KeepExpiry = true })
}

// MustExist makes the increment of a missing, deleted or expired key fail with [ErrNotFound].
func MustExist() IncrementOption {
	return optionFunc(func(s *settings) { s.increment.MustExist = true })
}

type option interface{ apply(*settings) }

type optionFunc func(*settings)

func (f optionFunc) apply(s *settings) { f(s) }
func (optionFunc) forOpen()            {}
func (optionFunc) forPut()             {}
func (optionFunc) forIncrement()       {}
func (optionFunc) forUpdate()          {}

type settings struct {
	ttl             time.Duration
	hasTTL, movable bool
	lease, message  string
	fences          []*Lock
	increment       api.IncrementOptions
}

func settingsOf[O option](options []O) settings {
	s := settings{ttl: defaultTTL}
	for _, o := range options {
		o.apply(&s)
	}
	return s
}

func checkTTL(ttl time.Duration) error {
	if ttl < time.Second {
		return fmt.Errorf("invalid TTL %s: use at least one second", ttl)
	}
	return nil
}
