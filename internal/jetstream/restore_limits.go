package jetstream

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// A stream can hold more than its limits allow: markers are stored regardless, a limit can be lowered, and a restore can
// give it a longer name. So it is restored under a size limit that fits, which the meta group reserves like any other.

// restoringConfig returns the configuration under which a stream receives a backup of the declared size.
func restoringConfig(cfg *api.StreamConfig, bytes uint64) *api.StreamConfig {
	r := cfg.ForRestore()
	if r.MaxBytes > 0 {
		r.MaxBytes = max(r.MaxBytes, int64(min(bytes, math.MaxInt64)))
	}
	if r.Discard == api.DiscardNew {
		r.MaxMsgs = -1
	}
	return r
}

// restoreDemand returns what each replica of a restored stream needs, by the size that the backup declares.
func (c *call) restoreDemand(cfg *api.StreamConfig, state *api.StreamState, strict bool) cluster.Demand {
	bytes := int64(min(state.Bytes, math.MaxInt64))
	return cluster.Demand{Bytes: bytes, MaxBytes: cfg.MaxBytes, Unverified: streamCall{c}.hasQuota(cfg.Storage), Strict: strict}
}

// explainRaise adds the raised size limit to a refusal that it may have caused.
func explainRaise(err error, cfg, restoring *api.StreamConfig) error {
	causes := []error{api.ErrStorageResourcesExceeded, api.ErrMemoryResourcesExceeded, api.ErrStreamMaxStreamBytesExceeded}
	refused, ok := errors.AsType[*api.Error](err)
	if !ok || restoring.MaxBytes == cfg.MaxBytes || !slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) }) {
		return err
	}
	explained := *refused
	explained.Description += fmt.Sprintf(": the backup exceeds its size limit of %d bytes, so the restore must reserve %d", cfg.MaxBytes, restoring.MaxBytes)
	return &explained
}

// explainShortage gives the error of a restore that has run out of space its API text, and names the replica count if the
// client may not have asked for it.
func explainShortage(cfg *api.StreamConfig, err error) error {
	refused := cluster.Refusal(err)
	if refused == nil || (!refused.Is(api.ErrInsufficientResources) && !refused.Is(api.ErrAccountResourcesExceeded)) {
		return err
	}
	if errors.Is(err, cluster.ErrNoSpace) {
		err = fmt.Errorf("%s: %w", refused.Description, err)
	}
	if cfg.AskedReplicas() == 1 {
		return fmt.Errorf("%w; it has %d replicas, and cleat's --replicas 1 restores it with one", err, cfg.Replicas)
	}
	return err
}

// raisedLimit returns the size limit during the restore, or 0 if it is the stream's own.
func (r *restore) raisedLimit() int64 {
	if limit := r.cs.Config().MaxBytes; r.part == nil && limit > r.cfg.MaxBytes {
		return limit
	}
	return 0
}

// restoredSize is what the messages of a restore count against a size limit that evicts.
type restoredSize struct {
	rules   *stream.Rules
	stored  stream.Usage
	markers int64 // the growth when the overdue messages expire, which they do all at once after the restore
}

func (r *restore) mayEvict() bool {
	return r.part == nil && r.cfg.Discard == api.DiscardOld && r.cfg.MaxBytes > 0
}

// weigh adds a message to r.size.
func (r *restore) weigh(m *storage.Message) {
	if !r.mayEvict() {
		return
	}
	usage := stream.Usage{Values: int64(m.Size())}
	if len(r.cfg.Sources) > 0 && kv.IsBucket(r.cfg.Name) {
		usage = stream.SourcedUsage(r.cfg, m)
	}
	r.size.stored = r.size.stored.Plus(usage)
	r.size.markers += max(0, int64(r.size.rules.MarkerBytes(m, r.cs.LogTime()))-usage.Values)
}

// keepRaisedLimit leaves the size limit raised if the original one would evict restored messages. Otherwise the stream
// gets the limit that programs declare. The account stays charged for the excess, as after an edit that lowers a limit,
// because its usage counts the stored bytes.
func (r *restore) keepRaisedLimit() {
	needed := min(r.size.stored.Against(r.cfg.MaxBytes), r.cs.Config().MaxBytes) + r.size.markers // An archive may hold removed messages.
	if !r.mayEvict() || needed <= r.cfg.MaxBytes {
		return
	}
	r.c.svc.log.Warn("Restore raised the size limit, because the original one would evict messages",
		"account", r.cs.Account(), "stream", r.cs.Name(), "from", r.cfg.MaxBytes, "to", needed)
	r.cfg.MaxBytes = needed
}
