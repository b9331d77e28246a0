package quota

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Excess describes the first limit that a usage count exceeds, or returns "" if there is none.
func (a *Account) Excess(held Tiers) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, tier := range slices.Sorted(maps.Keys(a.limits)) {
		for _, storage := range []api.StorageKind{api.FileStorage, api.MemoryStorage} {
			used, limit := held[tier].Of(storage), a.limits[tier].Of(storage)
			switch {
			case limit < 0 || used <= limit+graceBytes:
			case tier == AnyReplicas:
				return fmt.Sprintf("%d bytes of %s storage, counting every replica, exceed the limit of %d", used, storage, limit)
			default:
				return fmt.Sprintf("%d bytes of %s storage in tier %s exceed the limit of %d", used, storage, api.TierName(tier), limit)
			}
		}
	}
	return ""
}
