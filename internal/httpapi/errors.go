package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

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

// classStatuses has the HTTP status of each class of errors that the client can correct.
var classStatuses = map[natskv.Class]int{
	natskv.ClassInvalid:  http.StatusBadRequest,
	natskv.ClassDenied:   http.StatusForbidden,
	natskv.ClassNotFound: http.StatusNotFound,
	natskv.ClassConflict: http.StatusPreconditionFailed,
}

// errorStatuses has the client's errors for which HTTP has a more precise status than that of their class.
var errorStatuses = []struct {
	status int
	errors []error
}{
	{http.StatusUnauthorized, []error{nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrAccountAuthExpired}},
	{http.StatusNotFound, []error{jetstream.ErrBadBucket}},
	{http.StatusRequestEntityTooLarge, []error{nats.ErrMaxPayload}},
	{http.StatusBadRequest, []error{natskv.ErrMirrorOfMirror, natskv.ErrForeignOrigin}},
}

// apiStatuses is like errorStatuses for replies of the JetStream API.
var apiStatuses = map[jetstream.ErrorCode]int{
	10002: http.StatusInsufficientStorage,   // the account's limit
	10023: http.StatusInsufficientStorage,   // the server's disk or limit
	10054: http.StatusRequestEntityTooLarge, // the bucket's maximum value size
	10077: http.StatusInsufficientStorage,   // the bucket's maximum size
	10094: http.StatusGone,                  // a strict resume would skip revisions
}

// statusOf returns the HTTP status for an error, by default 503. It cannot tell whether a failed write may still have
// been applied, so in that case the caller must choose the status itself.
func statusOf(err error) int {
	if own, ok := errors.AsType[failure](err); ok {
		return own.status
	}
	for _, row := range errorStatuses {
		if slices.ContainsFunc(row.errors, func(known error) bool { return errors.Is(err, known) }) {
			return row.status
		}
	}
	status := classStatuses[natskv.Classify(err)]
	if reply, ok := errors.AsType[*jetstream.APIError](err); ok {
		status = cmp.Or(apiStatuses[reply.ErrorCode], status)
		if reply.Code == http.StatusBadRequest || reply.Code == http.StatusNotFound {
			status = cmp.Or(status, reply.Code)
		}
	}
	return cmp.Or(status, http.StatusServiceUnavailable)
}

// unlessUnknown returns the error of a write, with status 504 if the write may have been applied.
func unlessUnknown(err error) error {
	if natskv.NoEffect(err) {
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
	w.WriteHeader(status)
	if p, ok := body.(valuePage); ok {
		p.writeJSON(pieceWriter{w})
		return
	}
	_ = json.NewEncoder(pieceWriter{w}).Encode(body) // An error means that the client has disconnected.
}
