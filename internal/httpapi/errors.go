package httpapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
)

// failure is an error with its HTTP status.
type failure struct {
	status int
	error
}

func failf(status int, format string, args ...any) error {
	return failure{status, fmt.Errorf(format, args...)}
}

// apiStatuses overrides the HTTP status for JetStream API errors whose own status code would mislead an HTTP client.
var apiStatuses = map[jetstream.ErrorCode]int{
	10002: http.StatusInsufficientStorage,   // the account's limit
	10023: http.StatusInsufficientStorage,   // the server's disk or limit
	10039: http.StatusForbidden,             // the account has no JetStream
	10054: http.StatusRequestEntityTooLarge, // the bucket's maximum value size
	10077: http.StatusInsufficientStorage,   // the bucket's maximum size
	10094: http.StatusGone,                  // a strict resume would skip revisions
}

// statusOf returns the HTTP status for an error, by default 503. It cannot tell whether a failed write may still have
// been applied, so in that case the caller must choose the status itself.
func statusOf(err error) int {
	var own failure
	var api *jetstream.APIError
	switch {
	case errors.As(err, &own):
		return own.status
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrAuthRevoked),
		errors.Is(err, nats.ErrAccountAuthExpired):
		return http.StatusUnauthorized
	case natskv.Denied(err):
		return http.StatusForbidden
	case errors.Is(err, jetstream.ErrBucketNotFound), errors.Is(err, jetstream.ErrBadBucket), errors.Is(err, jetstream.ErrStreamNotFound):
		return http.StatusNotFound
	case errors.Is(err, nats.ErrMaxPayload):
		return http.StatusRequestEntityTooLarge
	case errors.Is(err, natskv.ErrMirrorOfMirror), errors.Is(err, natskv.ErrForeignOrigin):
		return http.StatusBadRequest
	case natskv.Conflict(err):
		return http.StatusPreconditionFailed
	case errors.As(err, &api) && apiStatuses[api.ErrorCode] != 0:
		return apiStatuses[api.ErrorCode]
	case api != nil && (api.Code == http.StatusBadRequest || api.Code == http.StatusNotFound):
		return api.Code
	}
	return http.StatusServiceUnavailable
}

// unlessUnknown returns the error of a write, with status 504 if the write may have been applied.
func unlessUnknown(err error) error {
	if natskv.Rejected(err) {
		return err
	}
	return failf(http.StatusGatewayTimeout, "the outcome of the write is unknown: %v", err)
}

// lineTooLong reports whether the server has closed a connection because a protocol line exceeded max_control_line. It
// does so before it acts on that line.
func lineTooLong(err error) bool {
	return err != nil && strings.Contains(strings.ToLower(err.Error()), "maximum control line exceeded")
}

func writeError(w http.ResponseWriter, err error) {
	status := statusOf(err)
	switch status {
	case http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", `Basic realm="cleat", charset="UTF-8"`)
	case http.StatusServiceUnavailable:
		w.Header().Set("Retry-After", "1")
	}
	writeJSON(w, status, map[string]string{"error": strings.ReplaceAll(err.Error(), "nats: ", "")})
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	limitWrite(w)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // An error means that the client has disconnected.
}

// limitWrite sets a deadline for the next write of the HTTP response, so that a client that stops reading cannot block
// the handler.
func limitWrite(w http.ResponseWriter) {
	// If this fails, the next write fails too.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(transferTimeout))
}
