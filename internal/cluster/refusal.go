package cluster

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Refusal returns the API error for a command that failed without a result from the state machine. It returns nil if
// the command may still be applied; the client must then get no reply.
func Refusal(err error) *api.Error {
	var refused *api.Error
	switch {
	case errors.As(err, &refused):
		return refused
	case errors.Is(err, ErrOverloaded):
		return api.ErrTooManyRequests
	case errors.Is(err, ErrNoSpace):
		return api.ErrInsufficientResources
	case errors.Is(err, ErrUnavailable):
		return api.ErrUnavailable
	case errors.Is(err, ErrGone):
		return api.ErrStreamNotFound
	}
	return nil
}

// Refusal is like the function Refusal, for a command to this stream. If the stream was deleted, an unknown outcome
// becomes "stream not found", because the command can have no lasting effect.
func (s *Stream) Refusal(err error) *api.Error {
	why := Refusal(err)
	if why == nil && s.Gone() {
		return api.ErrStreamNotFound
	}
	if why == api.ErrUnavailable {
		return cmp.Or(s.RefusalIfLost(), why)
	}
	return why
}

// RefusalIfLost returns the error for a request to a stream that is permanently lost. It returns nil for any other
// stream, and for a nil one.
func (s *Stream) RefusalIfLost() *api.Error {
	if s == nil {
		return nil
	}
	if loss := s.Loss(); loss != nil {
		return api.ErrStreamOfflineReason.With("it is lost: " + loss.Error())
	}
	return nil
}

// Leaving reports whether the stream's replica is being removed from this server. Such a replica no longer takes part
// in its group, so requests that wait for it fail.
func (s *Stream) Leaving() bool {
	return s.c.Clustered() && !slices.Contains(s.Servers(), s.c.ServerID())
}
