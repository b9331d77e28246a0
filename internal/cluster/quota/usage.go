package quota

import (
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Usage is how much of one storage limit is in use.
type Usage struct {
	Account     string // "" for a server's max_file or max_mem
	Tier        int    // a key of Tiers
	Storage     api.StorageKind
	Used, Limit int64
}

// Ratio returns the used share of the limit.
func (u Usage) Ratio() float64 { return float64(u.Used) / float64(u.Limit) }

// Usage compares the stored bytes with each positive limit in t.
func (t Tiers) Usage(account string, held Tiers) (all []Usage) {
	for _, tier := range slices.Sorted(maps.Keys(t)) {
		for _, storage := range []api.StorageKind{api.FileStorage, api.MemoryStorage} {
			if limit := t[tier].Of(storage); limit > 0 {
				all = append(all, Usage{account, tier, storage, held[tier].Of(storage), limit})
			}
		}
	}
	return all
}
