package jetstream

import (
	"cmp"
	"math"
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
)

// A retention window from the bucket defaults uses space that the program has not planned for, so it gets a size bound.
// The bound is stored, because it depends on this server and all replicas must agree on it. See ADR 33.

const (
	// A retained revision counts up to twice its stored size if it is audited, and otherwise up to three times.
	rewriteFactor    = 2
	rewriteFactorMax = 4

	spareShare    = 3  // a window takes this share of the space that no other stream may need
	minimumShare  = 32 // and at least this share of the limit, because most windows never fill
	unknownMemory = 2 << 30

	// serverShare is a window's share of a server's disk. Twenty full windows take half of it, or 60% with the engine's
	// overhead. It does not depend on the other buckets, so it also holds for those that are created concurrently.
	serverShare = 40
)

// boundDefaultWindow stores the size bound of a window that comes from the defaults, and raises it with the bucket's own
// limit. It never lowers a bound, because that would discard revisions. old is nil for a new bucket.
func (c streamCall) boundDefaultWindow(cfg, old *api.StreamConfig, fromDefaults bool) {
	var bound int64
	switch size, named := cfg.Metadata[api.MetadataRetainBytes]; {
	case fromDefaults && cfg.Retain() > 0 && !named:
		bound = c.defaultWindow(cfg)
	case old.RetainBytesChosen() && size == old.Metadata[api.MetadataRetainBytes]:
		bound = int64(old.RetainBytes())
		if old.MaxBytes > 0 && (cfg.MaxBytes <= 0 || cfg.MaxBytes > old.MaxBytes) {
			bound = max(bound, c.defaultWindow(cfg))
		}
	case cfg.RetainBytesChosen(): // copied from another bucket
		return
	default:
		delete(cfg.Metadata, api.MetadataRetainBytesDefault)
		return
	}
	text := strconv.FormatInt(bound, 10)
	cfg.Metadata[api.MetadataRetainBytes], cfg.Metadata[api.MetadataRetainBytesDefault] = text, text
}

// defaultWindow returns the engine's default bound, lowered to fit the bucket's limit and every limit that it shares.
func (c streamCall) defaultWindow(cfg *api.StreamConfig) int64 {
	engine := api.StreamConfig{Storage: cfg.Storage, Metadata: map[string]string{api.MetadataStorage: cfg.Engine()}}
	bound, size := int64(engine.RetainBytes()), min(max(cfg.MaxBytes, 0), math.MaxInt64/rewriteFactorMax)
	if size > 0 {
		bound = min(bound, rewriteFactorMax*size)
	}
	limits, stored := c.sharedLimits(cfg)
	for _, l := range limits {
		bound = min(bound, l.window(size, cfg.Storage))
	}
	if free, known := c.svc.cluster.Room(); known && cfg.Storage != api.MemoryStorage {
		bound = min(bound, (free+stored)/serverShare)
	}
	return max(bound, 1)
}

// sharedLimit is a quota or a server's memory, in bytes for each replica of the new bucket.
type sharedLimit struct {
	total   int64   // negative: unlimited
	claimed float64 // what other streams and their windows may need; a sum of limits could overflow an integer
	server  bool    // it is the server's quota, which stands for its disk
}

// window returns the bound that the limit allows for a bucket of the given size, which is 0 if it has no limit.
func (l sharedLimit) window(size int64, storage api.StorageKind) int64 {
	if l.total < 0 {
		return math.MaxInt64
	}
	// A quarter stays free for live data that has no reservation.
	spare := int64(max(0, float64(l.total-l.total/4-size)-l.claimed))
	rewrite := min(spare, rewriteFactor*size)
	bound := max(l.total/minimumShare, rewrite)
	switch {
	case storage == api.MemoryStorage:
		return bound
	case l.server:
		return max(l.total/serverShare, rewrite)
	}
	return max(bound, spare/spareShare)
}

// sharedLimits returns the limits of the account and the server for a bucket's kind of storage, and the bytes that the
// server stores in it.
func (c streamCall) sharedLimits(cfg *api.StreamConfig) (limits []sharedLimit, stored int64) {
	quotas, name := c.streamLimits(cfg).Reserve, c.account.broker.Name()
	account, server := sharedLimit{total: quotas.Account}, sharedLimit{total: quotas.Server, server: true}
	if !quotas.Tiered && account.total > 0 {
		account.total /= int64(cfg.Replicas)
	}
	for _, cs := range c.svc.cluster.Streams() {
		other := cs.Config()
		if other.Storage != cfg.Storage {
			continue
		}
		var claim float64
		if cs.Account() != name || other.Name != cfg.Name {
			claim = claimOf(cs)
		}
		if cs.Account() == name && (!quotas.Tiered || other.Replicas == cfg.Replicas) {
			account.claimed += claim * float64(other.Replicas)
		}
		if m := cs.Machine(); m != nil {
			server.claimed += claim
			stored += int64(m.StoredBytes())
		}
	}
	account.claimed /= float64(cfg.Replicas)
	limits = []sharedLimit{account, server}
	if cfg.Storage == api.MemoryStorage {
		limits = append(limits, sharedLimit{total: cmp.Or(c.svc.opts.Defaults.Memory, unknownMemory), claimed: server.claimed})
	}
	return limits, stored
}

// claimOf returns the bytes that one replica of a stream stores, or that its limit and its window's bound allow if that
// is more. A window without a stored bound counts as it is, because the engine's default can exceed any quota.
func claimOf(cs *cluster.Stream) float64 {
	cfg := cs.Config()
	var live, window float64
	if m := cs.Machine(); m != nil {
		if w := m.WindowInfo(0); w != nil {
			window = float64(w.Bytes)
		}
		live = float64(m.StoredBytes()) - window
	}
	if bound := cfg.RetainBytes(); cfg.Metadata[api.MetadataRetainBytes] != "" && bound < math.MaxInt64 {
		window = float64(bound)
	}
	return max(live, float64(cfg.MaxBytes)) + window
}
