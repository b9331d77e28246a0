package node

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"
)

// The intervals between checks for streams whose account is no longer configured. The longer one applies in operator
// mode, where a lookup may go to a remote resolver.
const (
	configuredEvery = time.Second
	resolvedEvery   = 30 * time.Second
)

// unconfiguredAccounts is the set of accounts that own streams but are missing from the configuration or have JetStream
// disabled. No client can reach those streams, but they keep their data and their disk space.
type unconfiguredAccounts struct {
	streams atomic.Pointer[map[string][]string] // by account
}

func (u *unconfiguredAccounts) get() map[string][]string {
	if m := u.streams.Load(); m != nil {
		return *m
	}
	return nil
}

// watchUnconfigured periodically updates n.unconfigured, the accounts that own streams but are missing from the
// configuration or have JetStream disabled. It logs each account when it is added.
func (n *node) watchUnconfigured() error {
	if n.streams == nil {
		return nil
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		select {
		case <-n.serving:
		case <-stop:
			return
		}
		for {
			n.findUnconfigured()
			every := configuredEvery
			if n.accounts.signed() != nil {
				every = resolvedEvery
			}
			select {
			case <-time.After(every):
			case <-stop:
				return
			}
		}
	}()
	n.onStop(func() error { close(stop); <-stopped; return nil })
	return nil
}

func (n *node) findUnconfigured() {
	enabled, found := make(map[string]bool), make(map[string][]string)
	for _, s := range n.cluster.Streams() {
		account := s.Account()
		if _, known := enabled[account]; !known {
			_, enabled[account] = n.accounts.limits(account)
		}
		if !enabled[account] {
			found[account] = append(found[account], s.Name())
		}
	}
	before := n.unconfigured.get()
	for _, account := range slices.Sorted(maps.Keys(found)) {
		slices.Sort(found[account])
		if before[account] == nil {
			n.log.Warn("Stored streams are unreachable because their account is not configured or has JetStream disabled; configure the account again to use or delete them",
				"account", account, "streams", found[account])
		}
	}
	n.unconfigured.streams.Store(&found)
}
