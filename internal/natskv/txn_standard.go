package natskv

import (
	"context"
	"slices"
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// checkSuffix is appended to a key to form a reserved key for checking its revision. The server checks a revision only
// as a condition of a write. If a transaction has no write that can carry the condition, the client adds a delete
// marker for the reserved key to carry it.
const checkSuffix = "._cleat.check"

// ErrNoNativeChecks is the error for Op.NativeCheck on nats-server, and on cleat before cluster format 12.
var ErrNoNativeChecks = &Kind{ClassUnsupported, "the server cannot check a key without a write"}

// HasBatches reports whether the server knows atomic batches. Before API level 2, nats-server ignores their headers and
// stores each message by itself.
func (b *Bucket) HasBatches() bool {
	level, _ := strconv.Atoi(b.Info.Config.Metadata["_nats.level"])
	return b.reportsHistory || b.Info.Config.AllowAtomicPublish || level >= 2
}

// commitStandard is Commit for nats-server.
func (b *Bucket) commitStandard(ctx context.Context, ops []Op) (revision uint64, err error) {
	if slices.ContainsFunc(ops, func(op Op) bool { return op.NativeCheck }) {
		return 0, ErrNoNativeChecks
	}
	if !b.Info.Config.AllowAtomicPublish {
		if err := b.allowAtomic(ctx); err != nil {
			return 0, err
		}
	}
	if ops, err = b.resolveAbsent(ctx, ops); err != nil {
		return 0, err
	}
	batch := standardMembers(ops)
	if revision, err = b.commit(ctx, batch); !HasCode(err, api.ErrAtomicDisabled.ErrCode) {
		return revision, err
	}
	if err := b.allowAtomic(ctx); err != nil { // An edit has turned it off since Open.
		return 0, err
	}
	return b.commit(ctx, batch)
}

// CommitWithCarriedChecks repeats a Commit that failed with ErrCheckDenied. It sends each check as the standard condition
// of a write, for which the server does not require permission to read.
func (b *Bucket) CommitWithCarriedChecks(ctx context.Context, ops []Op) (uint64, error) {
	ops, err := b.resolveAbsent(ctx, ops)
	if err != nil {
		return 0, err
	}
	return b.commit(ctx, standardMembers(ops))
}

// allowAtomic enables atomic batches on the bucket if necessary.
func (b *Bucket) allowAtomic(ctx context.Context) error {
	now, err := b.Reopen(ctx)
	if err != nil || now.Info.Config.AllowAtomicPublish {
		return err
	}
	// Without the server's metadata, the update keeps a setting that was added since the configuration was read.
	cfg := now.Info.Config
	cfg.AllowAtomicPublish, cfg.Metadata = true, api.WithoutServerMetadata(cfg.Metadata)
	if _, err = b.js.UpdateStream(ctx, cfg); Denied(err) {
		return ErrAtomicDenied.Errorf("bucket %s does not have transactions enabled, and you lack the permission to enable them: %w", b.Name, err)
	}
	return err
}

// resolveAbsent returns the steps with each Absent condition expressed as a revision: that of the key's marker, or 0.
func (b *Bucket) resolveAbsent(ctx context.Context, ops []Op) ([]Op, error) {
	ops = slices.Clone(ops)
	for i := range ops {
		if op := &ops[i]; op.Absent {
			e, err := b.Newest(ctx, op.Key)
			if err != nil {
				return nil, err
			}
			op.Revision = new(uint64)
			if !e.Exists() {
				op.Revision = &e.Revision
			}
			op.Absent = false
		}
	}
	return ops, nil
}

// standardMembers converts the steps of a transaction to messages.
//
// A check step writes nothing, so its condition must travel in another message. Each message can carry one expected
// revision, for any key, so the check is attached to a write that has no condition of its own. That write must not come
// after the first write to the checked key, because the server rejects a condition on a key that the batch has already
// written. If no write qualifies, a delete marker on a reserved key is added to carry the check.
func standardMembers(steps []Op) (all []member) {
	for _, s := range steps {
		if !s.CheckOnly {
			all = append(all, member{Op: s})
		}
	}
	var markers []member
	for _, s := range steps {
		if !s.CheckOnly {
			continue
		}
		i := slices.IndexFunc(all, func(m member) bool { return m.Revision == nil || m.Key == s.Key })
		if i >= 0 && all[i].Revision == nil {
			all[i].Revision, all[i].about = s.Revision, s.Key
		} else {
			markers = append(markers, member{Op{Operation: kv.Delete, Key: s.Key + checkSuffix, Header: s.Header, Revision: s.Revision}, s.Key})
		}
	}
	return append(markers, all...)
}
