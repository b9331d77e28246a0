package natskv

import (
	"context"
	"errors"
	"math"
	"regexp"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"
)

// ProbeRevision returns the revision of a key to a user who may write it, but perhaps not read it. It sends a write
// that expects an impossible revision; the refusal names the actual one.
func (b *Bucket) ProbeRevision(ctx context.Context, key string) (revision uint64, err error) {
	_, err = b.Write(ctx, &Entry{Key: key}, new(uint64(math.MaxInt64)))
	if found, ok := foundRevision(err); ok {
		return found, nil
	}
	return 0, err
}

// ConflictsAt reports whether a write was refused as a conflict although its key was at the expected revision. Reading the
// key again would not tell, because a mirror or a stale read may lag.
func ConflictsAt(err error, expected uint64) bool {
	found, ok := foundRevision(err)
	return ok && found == expected
}

// foundRevision returns the key's revision from the refusal of a conditional write. The protocol has no field for it, so
// it is the first number in the description, whatever the words are.
func foundRevision(err error) (revision uint64, ok bool) {
	reply, ok := errors.AsType[*jetstream.APIError](err)
	if !ok || !WrongRevision(err) {
		return 0, false
	}
	revision, err = strconv.ParseUint(firstNumber.FindString(reply.Description), 10, 64)
	return revision, err == nil
}

var firstNumber = regexp.MustCompile(`\d+`)
