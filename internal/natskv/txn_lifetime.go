package natskv

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// lifetimeHeaders are the headers of a put that decide when its key ends.
var lifetimeHeaders = []string{header.TTL, api.HeaderLease}

// KeepLifetime gives a counter's put the TTL and the lease of the stored value that it replaces, unless the put has its
// own. Like an increment, it refuses the key of a lock. The put must expect prior's revision.
func (b *Bucket) KeepLifetime(ctx context.Context, op *Op, prior *Entry) error {
	if !prior.Exists() {
		return nil
	}
	if locked, err := b.ClaimsLock(ctx, prior); err != nil {
		return err
	} else if locked {
		return replyOf(api.ErrIncrementOfLock)
	}
	op.Inherit(&Op{Header: prior.Header, kept: lifetimeHeaders})
	return nil
}

// Inherit gives a put the TTL and the lease of an earlier step that it replaces, unless it has its own.
func (op *Op) Inherit(earlier *Op) {
	for _, name := range lifetimeHeaders {
		if value := earlier.Header.Get(name); value != "" && op.Header.Get(name) == "" {
			op.Header.Set(name, value)
			if slices.Contains(earlier.kept, name) {
				op.kept = append(op.kept, name)
			}
		}
	}
}

// DropVoidLifetimes handles the refusal of a commit whose steps went through KeepLifetime. A value that was copied from
// another bucket can name a TTL or a lease that has no effect here, and a lease can end after its key was read.
// DropVoidLifetimes removes those, and reports whether to commit again. An error replaces the refusal.
func (b *Bucket) DropVoidLifetimes(ctx context.Context, ops []Op, refusal error) (dropped bool, _ error) {
	for i := range ops {
		op := &ops[i]
		void := ""
		switch {
		case op.keeps(header.TTL) && HasCode(refusal, api.ErrTTLDisabled.ErrCode):
			void = header.TTL
		case !op.keeps(api.HeaderLease):
		case ConflictsAt(refusal, *op.Revision): // This is how the server protects the locks that it keeps.
			return false, replyOf(api.ErrIncrementOfLock)
		case lacksLease(refusal):
			// The refusal names no lease. The server checks a lease before the revision, and this one cannot match.
			probe := &Entry{Key: op.Key, Header: nats.Header{api.HeaderLease: op.Header[api.HeaderLease]}}
			err := b.js.Persist(ctx, time.Time{}, nil, func() error {
				_, err := b.Write(ctx, probe, new(uint64(math.MaxInt64)))
				return err
			})
			if lacksLease(err) {
				void = api.HeaderLease
			} else if !WrongRevision(err) {
				return false, err
			}
		}
		if void != "" {
			op.Header.Del(void)
			dropped = true
		}
	}
	return dropped, nil
}

// keeps reports whether the step has a header that it took from the stored value.
func (op *Op) keeps(name string) bool {
	return slices.Contains(op.kept, name) && op.Header.Get(name) != ""
}

func lacksLease(err error) bool {
	return HasCode(err, api.ErrLeaseNotFound.ErrCode, api.ErrLeaseInvalid.ErrCode)
}
