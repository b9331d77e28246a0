package export

import (
	"errors"
	"slices"
	"syscall"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/natskv"
)

var (
	errIncomplete  = errors.New("an import or a rollback is incomplete")
	errNoKey       = errors.New("key not found")
	errForeign     = errors.New("the directory has files that the export did not write")
	errMountPoint  = errors.New("a mount point cannot be replaced")
	errMounted     = errors.New("an exchange would cut off a container that mounts the directory")
	errNoExchange  = errors.New("the file system cannot exchange two directories in one step")
	errInTheWay    = errors.New("the archive has a file in place of a directory that contains other files")
	errInnerMount  = errors.New("a mount point inside the directory cannot be changed")
	errDirLink     = errors.New("the archive would replace a link to a directory")
	errInnerExport = errors.New("the archive would change a file that another export has written")
	errNoCopy      = errors.New("cannot keep a copy of a file of the host")
	errClaimed     = errors.New("the export of another key is running in the directory")
	errUnusable    = errors.New("unusable") // of a record in a state directory
	errReserved    = errors.New("the archive contains " + innerState + ", where --in-place keeps its state")
)

// refusals are the errors of Replace that another content, or a later try, may avoid.
var refusals = []error{errInTheWay, errInnerMount, errReserved, errDirLink, errInnerExport, errNoCopy, errMounted}

// checkError is the failure of File.Check.
type checkError struct{ cause error }

func (e checkError) Error() string { return "the check failed: " + e.cause.Error() }
func (e checkError) Unwrap() error { return e.cause }

// BlamesContent reports whether Replace has refused this content, and may accept another.
func BlamesContent(err error) bool {
	return errors.As(err, new(checkError)) || slices.ContainsFunc(refusals, func(r error) bool { return errors.Is(err, r) })
}

// heldError is a Keeper's refusal. It names only keys.
type heldError struct{ error }

// Reason says why a version was not installed, for readers who may not see its values. Errors can quote values and the
// names in an archive, so only texts that are known to have neither are passed on. It returns "" for an error that does
// not reject the version: an outage, or an import that is still running.
func Reason(err error) string {
	if check, ok := errors.AsType[checkError](err); ok {
		return check.Error() // It has the exit status, and none of the output.
	}
	if held, ok := errors.AsType[heldError](err); ok {
		return held.Error()
	}
	if errors.Is(err, errIncomplete) || natskv.Recoverable(err) {
		return ""
	}
	for _, known := range []error{errForeign, errMountPoint, errMounted, errNoExchange} {
		if errors.Is(err, known) {
			return known.Error() + "; see --in-place"
		}
	}
	for _, known := range append([]error{errNoKey, errClaimed, archive.ErrTooLarge, archive.ErrInvalid}, refusals...) {
		if errors.Is(err, known) {
			return known.Error()
		}
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return "cannot write: " + errno.Error()
	}
	return "the keys cannot be exported; the host's log says why"
}
