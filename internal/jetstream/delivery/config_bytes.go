package delivery

import "github.com/cleatkv/cleat/internal/api"

// configBytesFree is how many bytes of texts each unreplicated consumer has outside its account's allowance. An ordinary
// watcher needs no more, so only the consumer limit bounds the number of those.
const configBytesFree = 2 << 10

// errConfigBytes explains the refusal, because the usage that the API reports does not include configurations.
var errConfigBytes = func() *api.Error {
	e := *api.ErrAccountResourcesExceeded
	e.Description += ": the configurations of its watchers are too large; use fewer filters or less metadata, or stop other watchers"
	return &e
}()

// configCharge returns what the configuration of an unreplicated consumer counts toward its account's allowance.
func configCharge(c *api.ConsumerConfig) int64 { return max(0, c.VariableBytes()-configBytesFree) }

// reserveConfig reserves n bytes of the allowance while a consumer is created or updated, so that concurrent requests
// cannot exceed it. If it returns true, the caller must call addConfig(-n) afterward.
func (t *tracking) reserveConfig(n int64) bool {
	return n == 0 || t.allowance == nil || t.allowance.ReserveWatcherBytes(t.storage, n)
}

func (t *tracking) addConfig(n int64) {
	if n != 0 && t.allowance != nil {
		t.allowance.AddWatcherBytes(t.storage, n)
	}
}

// chargeConfig updates the account's usage after the consumer has started, changed or ended. It never refuses, so a
// watcher can fail over to a server on which the allowance is used up. c.mu is held.
func (c *Consumer) chargeConfig() {
	var n int64
	if !c.replicated && !c.closed {
		n = configCharge(c.machine.Config())
	}
	c.set.tracking.addConfig(n - c.configBytes)
	c.configBytes = n
}
