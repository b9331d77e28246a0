package natskv

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// ErrBusy is the error of a direct get whose reply the server had no memory for.
var ErrBusy error = &jetstream.APIError{
	Code:        api.ErrTooManyRequests.Code,
	ErrorCode:   jetstream.ErrorCode(api.ErrTooManyRequests.ErrCode),
	Description: api.ErrTooManyRequests.Description,
}

// Shed reports whether the server has refused a request because it lacks memory, or slots for the user's transactions. Such
// a request has had no effect.
func Shed(err error) bool {
	return HasCode(err, api.ErrTooManyRequests.ErrCode, api.ErrAtomicTooManyInflight.ErrCode)
}

// whileBusy repeats fn while its error is Shed, for at most the API's timeout. The error stays definite if ctx ends.
func (a API) whileBusy(ctx context.Context, fn func() error) (err error) {
	_ = Retry{While: Shed, Until: time.Now().Add(a.Timeout())}.Do(ctx, func() error {
		err = fn()
		return err
	})
	return err
}
