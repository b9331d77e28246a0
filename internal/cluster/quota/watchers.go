package quota

import "github.com/cleatkv/cleat/internal/api"

// The configurations of unreplicated consumers have an allowance of the same size as the auxiliary state. It applies to
// each server separately, because such a consumer lives in the memory of one server. Usage counts do not include it.

// ReserveWatcherBytes adds n bytes of such configurations, unless they exceed the allowance.
func (a *Account) ReserveWatcherBytes(storage api.StorageKind, n int64) (ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if limit := a.auxiliaryLimit(storage); a.Limited() && limit >= 0 && a.watcherBytes[storage]+n > limit {
		return false
	}
	a.watcherBytes[storage] += n
	return true
}

// AddWatcherBytes records a change in the size of such configurations, regardless of the allowance. It also counts in an
// account without limits, which may get some later.
func (a *Account) AddWatcherBytes(storage api.StorageKind, n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.watcherBytes[storage] += n
}

// ViewBytes returns how many bytes the frozen views of the account's watchers may keep on this server, or -1 for no
// limit. One half is for a view of everything that the quota allows, and the other for what has been replaced since.
func (a *Account) ViewBytes(storage api.StorageKind) int64 {
	if !a.Limited() {
		return -1
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if limit := a.auxiliaryLimit(storage); limit >= 0 && limit < unlimited/2 {
		return 2 * limit
	}
	return -1
}
