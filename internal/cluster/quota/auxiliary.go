package quota

import "github.com/cleatkv/cleat/internal/api"

// Message ids, leases and other auxiliary state do not count toward an account's storage limit, because nats-server
// does not count them. They have a separate allowance for each kind of storage: the account's limit, or auxiliaryMin if
// that is more. A stream counts once, whatever its number of replicas.
const (
	auxiliaryMin = 64 << 20

	// auxiliaryGrace is the number of bytes by which the ids of delete markers may exceed the allowance, so that a client
	// that gives every write an id can delete in a full account.
	auxiliaryGrace = 8 << 20

	// AuxiliaryFree is how much of an account's auxiliary state does not count toward the limits of a server.
	AuxiliaryFree = auxiliaryMin + auxiliaryGrace
)

// AuxiliaryTier is the key in Tiers under which a count reports the account's auxiliary state.
const AuxiliaryTier = -1

// auxiliaryLimit returns the allowance for auxiliary state, or -1 if the account's storage of that kind is unlimited.
func (a *Account) auxiliaryLimit(storage api.StorageKind) int64 {
	var sum int64
	for _, l := range a.limits { // order: a sum
		if l.Of(storage) < 0 {
			return -1
		}
		sum += min(l.Of(storage), unlimited-sum)
	}
	return max(sum, auxiliaryMin)
}

// AuxiliaryTight reports whether the account has used more than half of its allowance for auxiliary state.
func (a *Account) AuxiliaryTight(storage api.StorageKind) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	p, _, limit := a.poolOf(Write{Storage: storage, Auxiliary: true})
	return limit >= 0 && p.base+p.written > limit/2
}
