package lock

import (
	"github.com/cleatkv/cleat/internal/natskv"
)

// Reasons for which a lock is not acquired.
var (
	ErrHeld     = &natskv.Kind{Class: natskv.ClassConflict, Text: "the lock is held"}
	ErrKeyInUse = &natskv.Kind{Class: natskv.ClassConflict, Text: "one of the lock's own keys has a value"}
	ErrMirror   = &natskv.Kind{Class: natskv.ClassInvalid, Text: "the bucket is a mirror"}
	ErrSlow     = &natskv.Kind{Class: natskv.ClassBusy, Text: "the server took more than half of the lock's TTL to respond"}
	errDenied   = &natskv.Kind{Class: natskv.ClassDenied, Text: "the user may not take the lock"}
	errInvalid  = &natskv.Kind{Class: natskv.ClassInvalid, Text: "the key or the bucket cannot hold a lock"}
)

// Reasons for which a lock is lost.
var (
	ErrTaken        = &natskv.Kind{Class: natskv.ClassConflict, Text: "the lock was taken from its holder"}
	ErrExpired      = &natskv.Kind{Class: natskv.ClassUnavailable, Text: "the lock could not be renewed in time"}
	ErrWriteRefused = &natskv.Kind{Class: natskv.ClassUnavailable, Text: "the write that renews an unleased lock was refused"}
	errLeaseRefused = &natskv.Kind{Class: natskv.ClassUnavailable, Text: "the renewal of the lock's lease was refused"}
)

// Reasons for which a forced release is refused.
var (
	ErrWrongToken  = &natskv.Kind{Class: natskv.ClassConflict, Text: "no holder has that token"}
	ErrCannotForce = &natskv.Kind{Class: natskv.ClassUnsupported, Text: "a forced release needs cleat 0.11 or later on the servers"}
)
