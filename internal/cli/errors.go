package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Exit codes. Scripts depend on them: they are documented in docs/cli.md and do not change.
const (
	ExitOK          = 0
	ExitGeneral     = 1
	ExitUsage       = 2
	ExitNotFound    = 3 // no such bucket, key or revision
	ExitConflict    = 4 // it already exists, or changed concurrently
	ExitUnavailable = 5 // no server, no leader, or no answer in time: the outcome may be unknown
	ExitAuth        = 6 // authentication failed or permission denied
	ExitCancelled   = 7 // the user said no
	ExitInterrupted = 130
)

// ErrCancelled is the error of a command whose question was answered with no. It prints nothing more.
var ErrCancelled = &Error{Code: ExitCancelled}

// ErrInterrupted is the error of a command ended by SIGINT. It prints nothing.
var ErrInterrupted = &Error{Code: ExitInterrupted}

// Error is an error with its exit code and advice for the user, a line each. Err is nil when there is
// nothing to print.
type Error struct {
	Code  int
	Err   error
	Hints []string
}

func (e *Error) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

func (e *Error) Unwrap() error { return e.Err }

// Class lets natskv.Classify recognize an outage or a denial that a command has put in its own words.
func (e *Error) Class() natskv.Class {
	switch e.Code {
	case ExitUnavailable:
		return natskv.ClassNoReply
	case ExitAuth:
		return natskv.ClassDenied
	}
	return natskv.ClassOther
}

// Usagef is an error in how the command was called.
func Usagef(format string, args ...any) *Error {
	return &Error{Code: ExitUsage, Err: fmt.Errorf(format, args...)}
}

// WithHints returns err with further advice. It returns a nil or silent error unchanged.
func WithHints(err error, hints ...string) error {
	own, ok := errors.AsType[*Error](err)
	if err == nil || ok && own.Err == nil {
		return err
	}
	if ok {
		hints = slices.Concat(own.Hints, hints)
	}
	return &Error{Code: ExitCode(err), Err: err, Hints: hints}
}

// Report prints an error and its hints, with the target added to the commands that they suggest, and returns the exit
// code.
func (t Target) Report(w io.Writer, err error) int {
	code := ExitCode(err)
	var e *Error
	if !errors.As(err, &e) {
		e = &Error{Err: err}
	}
	if e.Err == nil {
		return code
	}
	text := strings.Join(append([]string{"cleat: error: " + message(err)}, e.Hints...), "\n  ")
	suggested := t.Suggest(text)
	if note := t.SecretsNote(); note != "" && len(t.Flags) > 0 && strings.Contains(suggested, " "+Words(t.Flags...)) {
		suggested += "\n  " + note
	}
	fmt.Fprintln(Escaping(w), suggested)
	return code
}

// message is the error's text without the client library's name before each part of it, and without passwords.
func message(err error) string {
	return Plain(config.Redact(strings.ReplaceAll(err.Error(), "nats: ", "")))
}

// ExitCode is the exit code of an error by its class; nil is ExitOK.
func ExitCode(err error) int {
	var own *Error
	if errors.As(err, &own) {
		return own.Code
	}
	switch natskv.Classify(err) {
	case natskv.ClassCanceled:
		return ExitInterrupted
	case natskv.ClassInvalid:
		return ExitUsage
	case natskv.ClassNotFound:
		return ExitNotFound
	case natskv.ClassConflict:
		return ExitConflict
	case natskv.ClassDenied:
		return ExitAuth
	case natskv.ClassFull:
		if natskv.HasCode(err, api.ErrStoreFailed.ErrCode, api.ErrInsufficientResources.ErrCode) { // A retry would not help.
			return ExitGeneral
		}
		return ExitUnavailable
	case natskv.ClassUnavailable, natskv.ClassNoResponder, natskv.ClassNoReply:
		return ExitUnavailable
	}
	switch {
	case err == nil:
		return ExitOK
	case natskv.NoResponders(err): // The server ignored an extension request.
		return ExitUnavailable
	case natskv.Shed(err):
		return ExitUnavailable
	}
	return ExitGeneral
}
