package cleatkv

import (
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
)

// Test for these errors with [errors.Is]. An error also wraps its cause, such as a *jetstream.APIError or the error of
// a context. An invalid argument or an exceeded limit matches none of them.
var (
	// ErrConflict means that another client holds the lock, or has changed a key.
	ErrConflict = errors.New("cleatkv: conflict")
	// ErrNotFound means that there is no such bucket, key or lease, or that a revision is no longer retained.
	ErrNotFound = errors.New("cleatkv: not found")
	// ErrDenied means that the user lacks a permission or a grant.
	ErrDenied = errors.New("cleatkv: permission denied")
	// ErrUnsupported means that the server lacks a feature, or that the bucket does not have it enabled.
	ErrUnsupported = errors.New("cleatkv: unsupported")
	// ErrUnavailable means that the bucket could not be reached in time. It is safe to repeat the call.
	ErrUnavailable = errors.New("cleatkv: unavailable")
	// ErrUnknownOutcome means that a transaction, an increment or a touch was sent but not answered. It may have been
	// applied, or may still be. After any other error of [Bucket.Update] or [Bucket.Increment], nothing was written.
	ErrUnknownOutcome = errors.New("cleatkv: unknown outcome")
	// ErrLost means that a lock or a lease is no longer held.
	ErrLost = errors.New("cleatkv: no longer held")
)

var sentinels = map[natskv.Class]error{
	natskv.ClassConflict:    ErrConflict,
	natskv.ClassNotFound:    ErrNotFound,
	natskv.ClassDenied:      ErrDenied,
	natskv.ClassUnsupported: ErrUnsupported,
	natskv.ClassBusy:        ErrUnavailable,
	natskv.ClassUnavailable: ErrUnavailable,
	natskv.ClassNoResponder: ErrUnavailable,
	natskv.ClassNoReply:     ErrUnavailable,
}

// failure is an error that matches at most one of the sentinels.
type failure struct {
	action          string
	sentinel, cause error
}

func (f *failure) Error() string        { return "cleatkv: " + f.action + ": " + f.cause.Error() }
func (f *failure) Is(target error) bool { return target == f.sentinel }
func (f *failure) Unwrap() error        { return f.cause }

// failed converts the error of a request that is safe to repeat.
func failed(action string, err error) error {
	if _, converted := errors.AsType[*failure](err); err == nil || converted {
		return err
	}
	if errors.Is(err, jetstream.ErrInvalidKey) {
		err = fmt.Errorf("%w; cleatkv.Key turns any text into a valid key", err)
	}
	return &failure{action, sentinels[natskv.Classify(err)], natskv.Violation(err)}
}
