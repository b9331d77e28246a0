package natskv

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// Class says what an error means for the caller. Retries, exit codes, HTTP statuses and the errors of package cleatkv
// all derive from it.
type Class int

// The classes of errors.
const (
	ClassOther       Class = iota // also the class of nil
	ClassCanceled                 // the caller stopped waiting
	ClassInvalid                  // the client refused an argument
	ClassNotFound                 // no such bucket, key, revision or lease
	ClassConflict                 // it already exists, or changed concurrently
	ClassDenied                   // authentication failed, or a permission is missing
	ClassUnsupported              // the server, the cluster's format or the bucket lacks the feature
	ClassFull                     // the bucket or the server has no room, or lacks another resource
	ClassInternal                 // the server failed to carry out a valid request
	ClassBusy                     // the server shed the request
	ClassUnavailable              // no server or no leader
	ClassNoResponder              // nothing serves the subject, for now or for good; see Bucket.Resolve
	ClassNoReply                  // the request may have been carried out
)

// CodeUnavailable is the API error of a server that knows no leader.
const CodeUnavailable jetstream.ErrorCode = 10008

const (
	codeRestoreNameInUse = 10130
	codeTTLDisabled      = 10166
)

// Kind is a sentinel for errors that the client itself detects. Package kvclient attaches hints to kinds.
type Kind struct {
	Class Class
	Text  string
}

func (k *Kind) Error() string { return k.Text }

// Errorf returns an error of this kind with its own text.
func (k *Kind) Errorf(format string, args ...any) error {
	return &kindError{fmt.Errorf(format, args...), k}
}

type kindError struct {
	error
	kind *Kind
}

func (e *kindError) Unwrap() []error { return []error{e.kind, e.error} }

// Classify returns the class of an error.
func Classify(err error) Class {
	if err == nil {
		return ClassOther
	}
	if kind, ok := errors.AsType[*Kind](err); ok {
		return kind.Class
	}
	if reply, ok := errors.AsType[*jetstream.APIError](err); ok {
		return classifyReply(reply)
	}
	for _, row := range sentinels {
		if slices.ContainsFunc(row.errors, func(known error) bool { return errors.Is(err, known) }) {
			return row.class
		}
	}
	switch {
	case strings.Contains(err.Error(), "nats: permissions violation: "): // nats.go keeps only the text of a refused direct get.
		return ClassDenied
	case errors.As(err, new(*net.OpError)), errors.As(err, new(*net.DNSError)):
		return ClassNoReply
	}
	if own, ok := errors.AsType[classified](err); ok {
		return own.Class()
	}
	return ClassOther
}

// classified is an error of another package that states its class. The class of its cause takes precedence.
type classified interface {
	error
	Class() Class
}

// sentinels is searched in order, because a denial is also a timeout.
var sentinels = []struct {
	class  Class
	errors []error
}{
	{ClassCanceled, []error{context.Canceled}},
	{ClassNotFound, []error{jetstream.ErrBucketNotFound, jetstream.ErrKeyNotFound, jetstream.ErrKeyDeleted,
		jetstream.ErrNoKeysFound}},
	{ClassConflict, []error{jetstream.ErrBucketExists}},
	{ClassInvalid, []error{jetstream.ErrInvalidKey, jetstream.ErrInvalidBucketName, jetstream.ErrHistoryTooLarge}},
	{ClassDenied, []error{nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrPermissionViolation,
		nats.ErrAccountAuthExpired, nats.ErrNkeysNotSupported}},
	{ClassUnsupported, []error{errIgnored, ErrNoChanges}},
	{ClassUnavailable, []error{nats.ErrNoServers, nats.ErrMaxConnectionsExceeded, nats.ErrMaxAccountConnectionsExceeded,
		nats.ErrReconnectBufExceeded}},
	{ClassNoResponder, []error{nats.ErrNoResponders, nats.ErrNoStreamResponse, jetstream.ErrNoStreamResponse}},
	{ClassNoReply, []error{context.DeadlineExceeded, nats.ErrTimeout, nats.ErrConnectionClosed, nats.ErrDisconnected,
		nats.ErrStaleConnection, ErrInterrupted}},
}

func classifyReply(e *jetstream.APIError) Class {
	switch e.ErrorCode {
	case jetstream.JSErrCodeStreamWrongLastSequence, jetstream.JSErrCodeStreamWrongLastSequenceConstant,
		jetstream.JSErrCodeStreamNameInUse, codeRestoreNameInUse:
		return ClassConflict
	case jetstream.JSErrCodeJetStreamNotEnabledForAccount:
		return ClassDenied
	case jetstream.JSErrCodeJetStreamNotEnabled:
		return ClassNoResponder
	case CodeUnavailable:
		return ClassUnavailable
	}
	if HasCode(e, api.ErrNotRetained.ErrCode, api.ErrAtomicDisabled.ErrCode, codeTTLDisabled) {
		return ClassUnsupported
	}
	switch e.Code {
	case 401, 403:
		return ClassDenied
	case 404:
		return ClassNotFound
	case 408:
		return ClassUnavailable
	case 412:
		return ClassUnsupported
	case 429:
		return ClassBusy
	case 500:
		return ClassInternal
	case 503:
		return ClassFull
	}
	return ClassOther
}

// Temporary reports whether the same request may succeed later, for example after a failover. A write may be repeated
// only if NoEffect also holds, or if repeating it is harmless.
func Temporary(err error) bool {
	class := Classify(err)
	return class == ClassBusy || class == ClassUnavailable || class == ClassNoReply
}

// Recoverable is Temporary for a long job, such as a backup or a migration, which also waits for a server to start,
// to get free space or to get over an internal error.
func Recoverable(err error) bool {
	class := Classify(err)
	return Temporary(err) || class == ClassNoResponder || class == ClassFull || class == ClassInternal
}

// NoEffect reports whether an error proves that the request had no effect, and never will.
func NoEffect(err error) bool {
	switch Classify(err) {
	case ClassCanceled, ClassNoReply:
		return false
	case ClassOther:
		return IsAPIError(err) || errors.Is(err, nats.ErrMaxPayload)
	}
	return true
}

// OfRead marks the error of a read that got no reply, and returns other errors as they are.
func OfRead(err error) error {
	if Classify(err) != ClassNoReply || FromRead(err) {
		return err
	}
	return unansweredRead{err}
}

// FromRead reports whether an error of ClassNoReply comes from a read, and so leaves no write in doubt.
func FromRead(err error) bool {
	return errors.As(err, new(unansweredRead)) || errors.Is(err, ErrInterrupted)
}

type unansweredRead struct{ error }

func (e unansweredRead) Unwrap() error { return e.error }

// Permanent reports whether a request had no effect, for a reason that a retry does not remove. That excludes a missing
// responder, which may be an outage.
func Permanent(err error) bool {
	return NoEffect(err) && !Temporary(err) && Classify(err) != ClassNoResponder
}

// IsAPIError reports whether err is an error reply of the JetStream API.
func IsAPIError(err error) bool { return errors.As(err, new(*jetstream.APIError)) }

// Denied reports whether a request failed because the user lacks a subject permission or a grant.
func Denied(err error) bool { return Classify(err) == ClassDenied }

// DeniedWrite reports whether err is the server's refusal of a write to one key of the bucket.
func (b *Bucket) DeniedWrite(err error, key string) bool {
	d, ok := errors.AsType[*denial](err)
	return ok && b.js.conn.trimAPIPrefix(d.subject) == b.js.conn.trimAPIPrefix(b.writePrefix+key)
}

// WrongRevision reports whether a write failed because the key was not at the expected revision.
func WrongRevision(err error) bool {
	return HasCode(err, jetstream.JSErrCodeStreamWrongLastSequence, jetstream.JSErrCodeStreamWrongLastSequenceConstant)
}

// HasCode reports whether err is a reply of the JetStream API with one of the error codes.
func HasCode[C ~uint16](err error, codes ...C) bool {
	reply, ok := errors.AsType[*jetstream.APIError](err)
	return ok && slices.Contains(codes, C(reply.ErrorCode))
}

// NoSuchRequest reports whether the server, or the cluster's format, does not know a request about several keys.
func NoSuchRequest(err error) bool {
	return errors.Is(err, nats.ErrNoResponders) || HasCode(err, api.ErrRequiredAPILevel.ErrCode)
}

// NoResponders reports whether nothing serves a request's subject. Unlike after a timeout, the request had no effect.
func NoResponders(err error) bool {
	return errors.Is(err, nats.ErrNoResponders) || errors.Is(err, jetstream.ErrNoStreamResponse)
}

// Violation returns the permission violation behind ErrDenied, which unlike that error is not a timeout. Other errors
// are returned as they are.
func Violation(err error) error {
	if d, ok := errors.AsType[*denial](err); ok {
		return d.violation
	}
	return err
}
